"""Whole nodes, with gossip, work through a network outage of less than ``reconnect_timeout_s``.

Invariant: no call raises, and no row or output is lost, whenever the outage begins.
"""

import random
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from itertools import permutations
from types import SimpleNamespace
from unittest.mock import patch

import anyio
import pyarrow as pa

from laminar import Barrier, Data, End, HashPartitioner, MemberState, Node, NodeConfig
from laminar.checkpoint.job import Job
from laminar.cluster.gossip import agent
from laminar.config import GossipConfig, JobConfig, ShuffleConfig
from laminar.errors import LaminarError
from laminar.model import CheckpointBarrier
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramFaults, DatagramWeather
from laminar.testing.faults import Faults
from laminar.testing.faulty_store import StoreFaults
from laminar.testing.simulation import Outcome
from tests.job_simulation import plan as job_plan
from tests.job_simulation import world as job_world
from tests.simulation.cluster import leaves, require, run_plan

NAMES = "a", "b", "c"
HOSTS = {"a": "127.0.0.1", "b": "127.0.0.2", "c": "127.0.0.3", "visitor": "127.0.0.4"}
FEATURES = "channels", "exchange", "shuffle", "producer", "consumer", "retained", "job"
WITH_VISITOR = "producer", "consumer"
ROWS = 12
KEYED = ShuffleConfig(keys=(bytes(range(32)),))
IMPATIENT = replace(
    KEYED,
    reconnect_timeout_s=12.0,
    dial_timeout_s=2.0,
    backoff_max_s=0.8,
    keepalive_interval_s=1.2,
    keepalive_timeout_s=4.8,
)


@dataclass
class Plan:
    seed: int
    feature: str
    cuts: list[tuple[str, str]]
    """The directions in which nothing passes."""
    protocols: tuple[str, ...]
    resets: bool
    """Whether the connections are reset as the outage begins."""
    renews: str | None
    """The node that takes a new incarnation at the end, as one does that a peer has forgotten."""
    begin_s: float
    """Counted from the time at which all nodes know each other."""
    duration_s: float
    shuffle: ShuffleConfig
    gossip: GossipConfig
    faults: Faults


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"outages {seed}")
    feature = FEATURES[seed % len(FEATURES)]
    names = list(HOSTS if feature in WITH_VISITOR else NAMES)
    one, other = rng.sample(names, 2)
    pairs = list(permutations(names, 2))
    cuts = rng.choice(
        (
            pairs,
            pairs,
            [pair for pair in pairs if one in pair],
            [pair for pair in pairs if pair[0] == one],
            [pair for pair in pairs if pair[1] == one],
            [(one, other), (other, one)],
            [(one, other)],
        )
    )
    resets = rng.random() < 0.25
    if feature == "consumer":
        # A closing receiver takes a reset for a crash. It detects a one-way outage from TCP's
        # retransmissions, which are not simulated.
        cuts, resets = sorted({*cuts, *(pair[::-1] for pair in cuts)}), False
    shuffle = rng.choice((KEYED, IMPATIENT, IMPATIENT))
    timeout_s = shuffle.reconnect_timeout_s
    forget_s = rng.choice((600.0, 600.0, timeout_s / 4))
    return Plan(
        seed=seed,
        feature=feature,
        cuts=cuts,
        protocols=rng.choice((("tcp", "udp"),) * 6 + (("tcp",), ("udp",))),
        resets=resets,
        renews=rng.choice((None, None, *NAMES)),
        begin_s=rng.choice((0.0, rng.uniform(0, 0.05), rng.uniform(0, 5))),
        duration_s=rng.choice((timeout_s - 0.05, rng.uniform(timeout_s / 3, timeout_s - 0.05))),
        shuffle=shuffle,
        gossip=GossipConfig(forget_s=forget_s, tombstone_s=forget_s / 2),
        faults=Faults(delay_s=0.001, jitter_s=rng.choice((0.0, 0.005))),
    )


def rows_of(name: str) -> pa.Table:
    return pa.table({"sender": [name] * ROWS, "number": range(ROWS)})


def require_all(rows: list[dict], senders, what: str) -> None:
    found = sorted((row["sender"], row["number"]) for row in rows)
    expected = [(sender, number) for sender in senders for number in range(ROWS)]
    require(found == expected, "loss", f"{what} has {len(found)} of {len(expected)} rows")


class World:
    """Three nodes that use one feature, each at its own pace, and the outage."""

    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.simulation, self.network = plan, simulation, simulation.network
        self.rng = random.Random(f"pauses {plan.seed}")
        self.datagrams = SimulatedDatagrams(
            DatagramWeather(random.Random(plan.seed), DatagramFaults())
        )
        self.nodes: dict[str, Node] = {}
        self.healed = anyio.Event()

    def node(self, name: str) -> Node:
        plan = self.plan
        seeds = tuple(f"{HOSTS[seed]}:1" for seed in NAMES[:2])
        config = NodeConfig(
            name, f"{HOSTS[name]}:1", seeds=seeds, shuffle=plan.shuffle, gossip=plan.gossip
        )
        return Node(config, network=self.network.host(HOSTS[name]), datagram_network=self.datagrams)

    async def run(self) -> None:
        try:
            async with AsyncExitStack() as stack:
                for name in NAMES:
                    self.nodes[name] = await stack.enter_async_context(self.node(name))
                for node in self.nodes.values():
                    await node.ready(len(NAMES))
                async with anyio.create_task_group() as tasks:
                    self.tasks = tasks
                    if self.plan.feature not in WITH_VISITOR:
                        tasks.start_soon(self.outage)
                    await getattr(self, self.plan.feature)()
                for node in self.nodes.values():
                    await node.ready(len(NAMES))
                    await node.sender.flush()
                    if node.statistics().discovery.gossip.renewals:
                        self.network.fired["renewed"] = 1
        except* LaminarError as errors:
            require(False, "reporting", repr(leaves(errors)))

    async def outage(self) -> None:
        plan = self.plan
        await anyio.sleep(plan.begin_s)
        paths = [(HOSTS[source], HOSTS[target]) for source, target in plan.cuts]
        for source, target in paths:
            if "udp" in plan.protocols:
                self.datagrams.weather.cut([f"{source}:1"], [f"{target}:1"])
            if "tcp" in plan.protocols and plan.resets:
                self.network.reset_connections(source, target)
        if plan.resets:
            await anyio.sleep(1e-6)  # both ends see the reset before the path is cut
        for source, target in paths if "tcp" in plan.protocols else ():
            self.network.cut(source, target, one_way=True)
        await anyio.sleep(plan.duration_s)
        for node in self.nodes.values():
            if any(member.state is MemberState.DEAD for member in node.members().values()):
                self.network.fired["false_death"] = 1
        if plan.renews is not None:
            with self.nodes[plan.renews].gossip._require_core() as core:
                core._incarnation.renew(self.rng)
        self.datagrams.weather.heal()
        for path in paths:
            self.network.heal(*path)
        self.healed.set()

    async def pause(self) -> None:
        """Let the next step fall before, into or after the outage."""
        uniform = self.rng.uniform
        longest_s = self.plan.duration_s
        await anyio.sleep(self.rng.choice((0, 0, uniform(0, 0.05), uniform(0, longest_s))))

    async def on_all_nodes(self, program) -> None:
        async with anyio.create_task_group() as tasks:
            for node in self.nodes.values():
                tasks.start_soon(program, node)

    # -- the features --------------------------------------------------------------------

    async def channels(self) -> None:
        async def send(node: Node) -> None:
            peer = NAMES[NAMES.index(node.id) - 1]
            for batch in rows_of(node.id).to_batches(ROWS // 2):
                await self.pause()
                await node.sender.send_to(peer, Data(batch))
            await node.sender.send_to(peer, End())
            await node.sender.flush()

        async def receive(node: Node) -> None:
            rows = []
            async for peer, message in node.receiver:
                if isinstance(message, End):
                    require_all(rows, [peer], node.id)
                    return
                rows += message.batch.to_pylist()

        self.tasks.start_soon(self.on_all_nodes, send)
        await self.on_all_nodes(receive)

    async def exchange(self) -> None:
        """Any nodes send to any nodes, with a barrier between the halves of their rows."""
        senders, receivers = (sorted(self.rng.sample(NAMES, self.rng.randint(1, 3))) for _ in "ab")
        rows = []

        async def send(name: str, exchange) -> None:
            first, second = rows_of(name).to_batches(ROWS // 2)
            await self.pause()
            await exchange.send(first)
            await exchange.barrier(CheckpointBarrier(1))
            await self.pause()
            await exchange.send(second)
            await exchange.end()

        async def take_part(node: Node) -> None:
            await self.pause()
            partitioner, barriers = HashPartitioner(["number"], receivers), 0
            async with (
                node.exchange("rows", partitioner, inputs=senders) as exchange,
                anyio.create_task_group() as tasks,
            ):
                if node.id in senders:
                    tasks.start_soon(send, node.id, exchange)
                async for _, message in exchange:
                    barriers += isinstance(message, Barrier)
                    for row in message.batch.to_pylist() if isinstance(message, Data) else ():
                        require(row["number"] // (ROWS // 2) == barriers, "barrier", str(row))
                        rows.append(row)
            require(barriers == (node.id in receivers), "barrier", f"{node.id} has {barriers}")

        async with anyio.create_task_group() as tasks:
            for name in sorted({*senders, *receivers}):
                tasks.start_soon(take_part, self.nodes[name])
        require_all(rows, senders, "the exchange")

    async def shuffle(self) -> None:
        rows = []

        async def take_part(node: Node) -> None:
            await self.pause()
            async with node.shuffle("rows", by="number", nodes=NAMES, partitions=3) as shuffle:
                await shuffle.insert(rows_of(node.id))
                await self.pause()
                await shuffle.finish()
                for _, reader in shuffle:
                    rows.extend(reader.read_all().to_pylist())

        await self.on_all_nodes(take_part)
        require_all(rows, NAMES, "the shuffle")

    async def producer(self) -> None:
        """A fourth node joins, sends, and leaves without a flush."""
        partitioner, rows = HashPartitioner(["number"], NAMES), []

        async def consume(node: Node) -> None:
            async with node.exchange("rows", partitioner, inputs=["visitor"]) as exchange:
                async for _, message in exchange:
                    rows.extend(message.batch.to_pylist() if isinstance(message, Data) else ())

        async def produce() -> None:
            async with self.node("visitor") as node:
                await node.ready(len(HOSTS))
                self.tasks.start_soon(self.outage)
                await self.pause()
                async with node.exchange("rows", partitioner, inputs=["visitor"]) as exchange:
                    await exchange.send(rows_of(node.id))
                    await exchange.end()

        self.tasks.start_soon(produce)
        await self.on_all_nodes(consume)
        require_all(rows, ["visitor"], "the exchange")

    async def consumer(self) -> None:
        """A fourth node joins, receives, and leaves. Its producers flush afterwards."""
        partitioner, rows = HashPartitioner(["number"], ["visitor"]), []

        async def produce(node: Node) -> None:
            async with node.exchange("rows", partitioner, inputs=NAMES) as exchange:
                await exchange.send(rows_of(node.id))
                await exchange.end()

        async with self.node("visitor") as visitor:
            for node in self.nodes.values():
                await node.ready(len(HOSTS))
            self.tasks.start_soon(self.outage)
            await self.on_all_nodes(produce)
            await self.pause()
            async with visitor.exchange("rows", partitioner, inputs=NAMES) as exchange:
                async for _, message in exchange:
                    rows.extend(message.batch.to_pylist() if isinstance(message, Data) else ())
        require_all(rows, NAMES, "the exchange")

    async def retained(self) -> None:
        """Each node writes for an owner. Another reads, copies and merges the outputs."""
        owner, outputs = self.rng.choice(NAMES), {}

        async def write(node: Node) -> None:
            await self.pause()
            rows = rows_of(node.id)
            outputs[node.id] = await node.write_shuffle("rows", rows, by="number", owner=owner)

        async def read(node: Node, handles, senders) -> None:
            async with node.read_shuffle(handles) as reader:
                rows = [row async for batch in reader for row in batch.to_pylist()]
            require_all(rows, senders, f"a read on {node.id}")

        async def derive(node: Node) -> None:
            source = self.rng.choice([name for name in NAMES if name != node.id])
            await self.pause()
            step = self.rng.choice(("read", "copy", "merge"))
            if step == "copy":
                derived.append((await node.copy_output(outputs[source]), [source]))
            elif step == "merge":
                derived.append((await node.merge_outputs(outputs.values()), NAMES))
            else:
                await read(node, list(outputs.values()), NAMES)

        derived = []
        await self.on_all_nodes(write)
        await self.on_all_nodes(derive)
        await self.healed.wait()
        await anyio.sleep(self.plan.shuffle.reconnect_timeout_s * self.rng.choice((0, 1.5)))
        for handles, senders in (*derived, (list(outputs.values()), NAMES)):
            await read(self.nodes[self.rng.choice(NAMES)], handles, senders)

    async def job(self) -> None:
        """The job of the job simulator, which checks every checkpoint and the committed rows."""
        plan = replace(
            job_plan.plan_of(self.plan.seed),
            nodes=NAMES,
            splits=3,
            rows=6,
            batch_rows=1,
            pause_s=1.0,
            busy_s=0.0,
            store_faults=StoreFaults(),
            lost_renames=0.0,
        )
        world = job_world.World(plan, self.simulation)
        config = JobConfig(vnodes_max=16, checkpoint_every_s=2.0, repeat_s=1.0)

        async def take_part(node: Node) -> None:
            job = Job(node, "counts", NAMES, store=world.store, config=config)
            await job.run(job_world.Work(world, node.id))

        await self.on_all_nodes(take_part)
        world.check()


def run_seed(seed: int) -> Outcome[None]:
    plan, rng = plan_of(seed), random.Random(seed)
    seeded = SimpleNamespace(Random=lambda: random.Random(rng.random()))
    with job_world.repeatable(seed, 0.0), patch.object(agent, "random", seeded):
        return run_plan(World, plan, 10 * plan.shuffle.reconnect_timeout_s)
