"""A hub with tens of peers and several exchanges, within a network budget of a few frames.

Invariant: the frames that are really queued stay within the budget and its documented allowances,
and neither a barrier, a stalled consumer nor a paused sender stops the others.
"""

import random
from collections import Counter
from dataclasses import dataclass, replace
from typing import NamedTuple

import anyio
import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.model import CheckpointBarrier
from laminar.shuffle.inbound.items import Arrived, ReadAhead
from laminar.testing.faults import Faults
from laminar.testing.simulation import Outcome
from laminar.wire.frames import Kind
from laminar.wire.messages import Barrier, Data
from tests.simulation.cluster import Cluster, Process, require, run_plan
from tests.simulation.ledger import Violation
from tests.simulation.partition import ByTarget
from tests.simulation.plan import BASE_CONFIG, FaultEvent, random_fault_events, random_faults

HUB = "hub"
LIMIT_S = 300.0
PAD = "." * 400
FRAME_BYTES = 2000
FRAME_BYTES_MAX = FRAME_BYTES + 600
"""With Arrow's metadata."""
REQUEST_BYTES_MAX = 2 * FRAME_BYTES
RESERVE_REQUESTS = 4


class Stage(NamedTuple):
    """One exchange. Each input sends each output ``rows`` before, between and after barriers."""

    name: str
    inputs: list[str]
    outputs: list[str]
    rows: int
    barriers: int
    stalled: bool
    """Whether its consumers wait until all other stages are done."""
    overtakes: bool
    late: list[str]
    """Inputs that start when the others wait behind their first barrier."""


@dataclass
class Plan:
    seed: int
    stages: list[Stage]
    configs: dict[str, ShuffleConfig]
    paused: list[str]
    """These pause at their first request, until the hub has rows of all other inputs."""
    leaving: list[str]
    """These close their senders without waiting for their rows to be consumed."""
    stall_s: float
    faults: Faults
    fault_events: list[FaultEvent]


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"budgets {seed}")
    peers = [f"p{number}" for number in range(rng.choice((10, 12, 20, 40)))]

    def stage(name, inputs, outputs, stalled=False):
        rows, barriers, late = rng.choice((3, 8, 16)), rng.randint(0, 2), rng.sample(inputs, 1)
        return Stage(name, inputs, outputs, rows, barriers, stalled, rng.random() < 0.3, late)

    mesh = [HUB, *peers[:2]]
    others = [
        stage("stalled gather", peers, [HUB], stalled=True),
        stage("scatter", [HUB], peers[:4]),
        stage("stalled scatter", [HUB], peers[2:], stalled=True),
        stage("mesh", mesh, mesh),
    ]
    stages = [stage("gather", peers, [HUB]), *rng.sample(others, rng.randint(1, 3))]
    config = replace(
        BASE_CONFIG,
        target_frame_bytes=FRAME_BYTES,
        coalesce_bytes=rng.choice((1, FRAME_BYTES)),
        keepalive_interval_s=4.0,
        keepalive_timeout_s=8.0,
        reconnect_timeout_s=LIMIT_S,
        close_timeout_s=15.0,
    )
    configs = {
        name: replace(config, network_memory_bytes=rng.choice((4000, 30_000, 100_000)))
        for name in (HUB, *peers)
    }
    faults, events = Faults(delay_s=0.001, jitter_s=0.02), []
    if rng.random() < 0.5:
        faults = replace(random_faults(rng), segment_bytes=4000, buffer_bytes=8000, byte_by_byte=0)
        events = random_fault_events(rng, [(peer, HUB) for peer in peers])
    pauses = not stages[0].overtakes and rng.random() < 0.5
    paused, leaving = peers[-6:] * pauses, rng.sample(peers[:-6], rng.choice((0, 4)))
    return Plan(seed, stages, configs, paused, leaving, rng.choice((1, 1, 20)), faults, events)


class World:
    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.network, self.rng = plan, simulation.network, simulation.rng
        self.cluster = Cluster(simulation, plan.configs)
        self.healthy = {(it.name, at) for it in plan.stages if not it.stalled for at in it.outputs}
        """The consumers that have to finish before the stalled ones start."""
        self.awaited = set(plan.stages[0].inputs) - set(plan.paused)
        self.finished = set()
        self.events, self.violation = 0, None
        self.network.watch(self.on_network_event)

    async def run(self) -> None:
        async with anyio.create_task_group() as self.tasks:
            self.tasks.start_soon(self.cluster.inject_faults, self.plan.fault_events)
            for name in self.plan.configs:
                self.tasks.start_soon(self.run_node, name)
            await self.cluster.until(lambda: not self.awaited)
            for name in self.plan.paused:
                self.network.host(name).resume()
            await self.cluster.until(lambda: len(self.finished) == len(self.plan.configs))
            await anyio.sleep(20 if self.plan.faults.half_open else 6)
            for process in self.cluster.running.values():
                process.check_idle()
            self.tasks.cancel_scope.cancel()
        if self.violation is not None:
            raise self.violation

    async def run_node(self, name: str) -> None:
        stages = [it for it in self.plan.stages if name in it.inputs + it.outputs]
        async with self.cluster.process(name) as process:
            async with anyio.create_task_group() as tasks:
                for stage in stages:
                    tasks.start_soon(self.run_stage, process, stage)
            self.finished.add(name)
            self.cluster.notify()
            if name not in self.plan.leaving or any(name in it.outputs for it in stages):
                await anyio.sleep_forever()
        self.network.fired["left"] += name in self.plan.leaving

    async def run_stage(self, process: Process, stage: Stage) -> None:
        inputs = stage.inputs * (process.name in stage.outputs)
        async with (
            process.exchange(stage.name, ByTarget(stage.outputs), inputs=inputs) as exchange,
            anyio.create_task_group() as tasks,
        ):
            if process.name in stage.inputs:
                tasks.start_soon(self.produce, process.name, stage, exchange)
            if inputs:
                await self.consume(process.name, stage, exchange, tasks)

    async def produce(self, name: str, stage: Stage, exchange) -> None:
        await anyio.sleep(2.0 if name in stage.late else self.rng.random() / 5)
        for interval in range(stage.barriers + 1):
            if interval:
                await exchange.barrier(CheckpointBarrier(interval))
            rows = [
                {"number": interval * stage.rows + number, "pad": PAD, "target": target}
                for number in range(stage.rows)
                for target in range(len(stage.outputs))
            ]
            step = self.rng.choice((2, stage.rows)) * len(stage.outputs)
            for start in range(0, len(rows), step):
                await exchange.send(pa.RecordBatch.from_pylist(rows[start : start + step]))
        await exchange.end()

    async def consume(self, name: str, stage: Stage, exchange, tasks) -> None:
        counts, overtaken, interval, where = Counter(), Counter(), 0, f"{stage.name} on {name}"

        async def overtake():
            overtaken[1] = sum(map(len, await exchange.overtake(1) or ()))
            self.network.fired.update(["overtaken"] * bool(overtaken[1]))

        if stage.overtakes and stage.barriers:
            tasks.start_soon(overtake)
            await anyio.sleep(self.rng.choice((0, 3)))
        if stage.stalled:
            await self.cluster.until(lambda: not self.healthy)
            await anyio.sleep(self.plan.stall_s)
        async for peer, message in exchange:
            if isinstance(message, Barrier):
                interval += 1
                before = counts.total() + overtaken[interval]
                require(before == interval * stage.rows * len(stage.inputs), "barrier", where)
            elif isinstance(message, Data):
                for number in message.batch["number"].to_pylist():
                    require(number == counts[peer], "order", f"{where}: row {number} of {peer}")
                    require(number // stage.rows <= interval, "barrier", where)
                    counts[peer] += 1
                if stage.name == "gather" and peer in self.awaited:
                    self.awaited.remove(peer)
                    self.cluster.notify()
                if self.rng.random() < 0.1:
                    await anyio.sleep(0.05)
        require(interval == stage.barriers, "barrier", where)
        require(counts == dict.fromkeys(stage.inputs, (interval + 1) * stage.rows), "loss", where)
        self.healthy.discard((stage.name, name))
        self.cluster.notify()

    def on_network_event(self) -> None:
        self.events += 1
        if (hub := self.cluster.running.get(HUB)) is None:
            return
        for name in self.plan.paused if self.awaited else ():
            session = hub.receiver._peers.sessions.get(name)
            if session and "gather" in session.channels and session.channels["gather"].requested:
                self.network.host(name).paused = True  # pause() would be an event itself
        if self.events % 10 == 0:
            try:
                self.check_received(hub)
                self.check_sent(hub)
            except Violation as violation:  # the connection that caused the event would catch it
                self.violation = violation
                self.tasks.cancel_scope.cancel()

    def check_received(self, process: Process) -> None:
        budget, queued, early = process.receiver.config.network_memory_bytes, 0, Counter()
        for inbox in process.receiver._inboxes:
            for item in inbox._items():
                arrived = item.item if isinstance(item, ReadAhead) else item
                if isinstance(arrived, Arrived) and arrived.frame.kind == Kind.DATA:
                    if isinstance(item, ReadAhead) and item.consumed:
                        early[arrived.channel.name] += len(arrived.frame.body)
                    else:
                        queued += len(arrived.frame.body)
        stages = [it for it in self.plan.stages if process.name in it.outputs]
        requests = len(stages) * (RESERVE_REQUESTS + len(self.plan.paused))
        limit = budget * 5 // 12 + requests * REQUEST_BYTES_MAX
        require(queued <= limit, "memory", f"{queued} bytes received, of at most {limit}")
        for stage in stages:
            limit = max(budget, len(stage.inputs) * FRAME_BYTES_MAX)
            require(early[stage.name] <= limit, "memory", f"early credit for {early}")

    def check_sent(self, process: Process) -> None:
        links = process.sender._links.values()
        channels = [channel for link in links for channel in link.session.channels.values()]
        queued = sum(
            sum(sum(map(len, frame.buffers)) for frame in channel.window.retained if frame.charge)
            + sum(batch.nbytes for batch in channel._pending)
            for channel in channels
        )
        limit = process.sender.config.network_memory_bytes * 5 // 12
        limit += len(channels) * FRAME_BYTES_MAX
        require(queued <= limit, "memory", f"{queued} bytes to send, of at most {limit}")


def run_seed(seed: int) -> Outcome[None]:
    return run_plan(World, plan_of(seed), LIMIT_S)
