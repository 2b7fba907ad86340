"""The nodes of an exchange or a shuffle have different ideas of its destinations and inputs.

Invariant: if it ends on all nodes without an error, every row has reached the node that it was sent
to. If all that are sent anything receive from their senders, and nothing else, no node fails.
"""

import random
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Literal

import anyio
import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.errors import LaminarError
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.keyless_partitioners import BroadcastPartitioner, RoundRobinPartitioner
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.testing.faults import Faults
from laminar.testing.simulation import Outcome
from laminar.wire.messages import Data
from tests.simulation.cluster import Cluster, Process, leaves, require, run_plan
from tests.simulation.plan import BASE_CONFIG, random_faults

RECONNECT_S = 10.0
LATE_S = 2.5 * RECONNECT_S
PATIENCE_S = 15 * RECONNECT_S
"""Nodes that wait for each other's input do so for ever, so each gives up after this time."""

PARTITIONERS = {
    "hash": partial(HashPartitioner, ["number"]),
    "round robin": RoundRobinPartitioner,
    "broadcast": BroadcastPartitioner,
}
SCHEMA = pa.schema({"sender": pa.string(), "number": pa.int64()})


@dataclass
class View:
    """The arguments and the program of one node. Times are the pauses before each step."""

    destinations: list[str]
    inputs: list[str] | None
    rows: int | None
    """``None`` for a node that neither sends nor ends."""
    iterates: bool
    closes: Literal["block", "aclose"]
    open_s: float
    send_s: float
    close_s: float
    flush_s: float
    leave_s: float


@dataclass
class Plan:
    seed: int
    kind: Literal["hash", "round robin", "broadcast", "shuffle"]
    views: dict[str, View]
    agrees: bool
    config: ShuffleConfig
    faults: Faults


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"disagreements {seed}")
    names, agrees = "abc"[: rng.choice((2, 2, 3))], seed % 5 == 0
    kind = rng.choice((*PARTITIONERS, *PARTITIONERS, "shuffle"))

    def some_nodes(least=1):
        return sorted(rng.sample(names, rng.randint(least, len(names))))

    def pause_s():
        return rng.choice((0, 0, 0, rng.uniform(0, 0.02), rng.uniform(0, 3), LATE_S))

    destinations, senders, views = some_nodes(), some_nodes(), {}
    if kind == "shuffle":
        destinations = senders = list(names)
    for name in names:
        own, inputs, sends = destinations, senders, name in senders
        if not agrees:
            own = rng.choice((own, some_nodes()))
            inputs = rng.choice((inputs, list(names), some_nodes(least=0), None))
            sends = rng.random() < 0.9
        elif name not in destinations + senders:
            continue
        only_sends = name not in own and (inputs is None or name in inputs)
        views[name] = View(
            destinations=sorted({*own, name}) if kind == "shuffle" else own,
            inputs=inputs,
            rows=rng.choice((0, 1, 12, 12)) if sends else None,
            iterates=not only_sends or rng.random() < 0.5,
            closes=rng.choice(("block", "aclose")),
            open_s=pause_s(),
            send_s=pause_s(),
            close_s=pause_s(),
            flush_s=pause_s(),
            leave_s=rng.choice((inf, pause_s())),
        )
    config = replace(
        BASE_CONFIG, reconnect_timeout_s=RECONNECT_S, keepalive_interval_s=2.0, backoff_max_s=1.0
    )
    faults = Faults(delay_s=0.001, jitter_s=rng.choice((0.0, 0.1)))
    if not agrees and rng.random() < 0.3:
        faults = replace(random_faults(rng), segment_bytes=1500, buffer_bytes=4000, byte_by_byte=0)
    return Plan(seed, kind, views, agrees, config, faults)


class World:
    """Runs the program of each node, and compares what was sent with what was received."""

    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.fired = plan, simulation.network.fired
        self.cluster = Cluster(simulation, dict.fromkeys("abc", plan.config))
        self.finished: set[str] = set()
        self.sent: list[tuple[str, int]] = []
        self.received: list[tuple[str, int]] = []

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.cluster.inject_faults, [])
            for name in self.plan.views:
                tasks.start_soon(self.run_node, name)
            with anyio.move_on_after(PATIENCE_S):
                await self.cluster.until(lambda: self.finished == self.plan.views.keys())
            tasks.cancel_scope.cancel()
        if self.fired["failed"]:
            return
        if self.finished != self.plan.views.keys():
            require(not self.plan.agrees, "hang", f"only {self.finished} have finished")
            self.fired["waiting"] = 1
            return
        self.fired["complete"] = 1
        detail = f"all succeeded with {len(self.received)} of {len(self.sent)} rows"
        require(sorted(self.received) == sorted(self.sent), "loss", detail)

    async def run_node(self, name: str) -> None:
        view = self.plan.views[name]
        try:
            async with self.cluster.process(name) as process:
                await anyio.sleep(view.open_s)
                await (self.shuffle if self.plan.kind == "shuffle" else self.exchange)(
                    process, view
                )
                await anyio.sleep(view.flush_s)
                if view.leave_s == inf:
                    await process.sender.flush()
                    self.finish(name)
                await anyio.sleep(view.leave_s)
        except* LaminarError as errors:
            require(not self.plan.agrees, "reporting", f"{name}: {leaves(errors)}")
            self.fired["failed"] = 1
            self.finished.update(self.plan.views)  # the outcome is decided
        self.finish(name)

    def finish(self, name: str) -> None:
        self.finished.add(name)
        self.cluster.notify()

    def batch_of(self, name: str, copies: int = 1) -> pa.RecordBatch:
        numbers = list(range(self.plan.views[name].rows or 0))
        self.sent += [(name, number) for number in numbers] * copies
        return pa.record_batch([[name] * len(numbers), numbers], schema=SCHEMA)

    def note(self, rows: pa.RecordBatch | pa.Table) -> None:
        self.received += [(row["sender"], row["number"]) for row in rows.to_pylist()]

    async def exchange(self, process: Process, view: View) -> None:
        partitioner = PARTITIONERS[self.plan.kind](view.destinations)
        copies = len(view.destinations) if self.plan.kind == "broadcast" else 1

        async def consume() -> None:
            async for _, message in exchange:
                if isinstance(message, Data):
                    self.note(message.batch)

        async with process.exchange("x", partitioner, inputs=view.inputs) as exchange:
            async with anyio.create_task_group() as tasks:
                if view.iterates:
                    tasks.start_soon(consume)
                if view.rows is not None:
                    await anyio.sleep(view.send_s)
                    await exchange.send(self.batch_of(process.name, copies))
                    await exchange.end()
            await anyio.sleep(view.close_s)
            if view.closes == "aclose":
                await exchange.aclose()

    async def shuffle(self, process: Process, view: View) -> None:
        async with PartitionedShuffle(
            process.name,
            partial(process.exchange, "x"),
            inf,
            by="number",
            nodes=view.destinations,
            partitions=6,
            memory_limit="64MiB",
            spill_dir=None,
            hash="laminar",
        ) as shuffle:
            await anyio.sleep(view.send_s)
            await shuffle.insert(self.batch_of(process.name))
            await shuffle.finish()
            for _, reader in shuffle:
                self.note(reader.read_all())


def run_seed(seed: int) -> Outcome[None]:
    return run_plan(World, plan_of(seed), 2 * PATIENCE_S)
