"""Generated histories of many small batches, with cuts, kills and cancelled sends.

Each row carries what the oracle needs: its number, its time and how many barriers precede it. A
sender records where each row must arrive without asking the exchange.
"""

import random
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from itertools import cycle

import anyio
import numpy as np
import pyarrow as pa
import pytest

from laminar import (
    Barrier,
    BroadcastPartitioner,
    CheckpointBarrier,
    CustomPartitioner,
    Data,
    End,
    HashPartitioner,
    RangePartitioner,
    RemoteError,
    RoundRobinPartitioner,
    ShuffleConfig,
    Watermark,
)
from laminar.shuffle.exchange.steps import LINGER_S
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.seeds import seeds
from tests.simulation.cluster import Cluster
from tests.simulation.plan import BASE_CONFIG
from tests.wiring import KIB, MIB

NODES = "a", "b", "c"
SENDERS = "a", "b"
KEYS = 30
CALLS = 150
LOSS_S = 8.0
"""After this time, a dead node has been declared lost."""
KINDS = "hash", "range", "custom", "round robin", "broadcast"
FAILURES = "cuts", "cancellations", "kill"
VARIANTS = len(KINDS) * len(FAILURES)


@dataclass
class Plan:
    seed: int
    kind: str
    failure: str
    config: ShuffleConfig
    faults: Faults
    barriers: set[int]
    """The calls that a barrier follows, on all senders."""
    watermark_share: float
    victim: str | None


def plan_of(seed):
    rng = random.Random(f"steps {seed}")
    failure = FAILURES[seed % len(FAILURES)]
    config = replace(
        BASE_CONFIG,
        window_bytes=rng.choice((16 * KIB, 64 * KIB, 4 * MIB)),
        control_frames_max=rng.choice((2, 8, 1024)),
        coalesce_bytes=rng.choice((1, 64 * KIB)),
        network_memory_bytes=rng.choice((None, MIB)),
        reconnect_timeout_s=4.0,
    )
    if failure == "cancellations":  # only a send that waits can be cancelled
        config = replace(config, window_bytes=16 * KIB)
    return Plan(
        seed=seed,
        kind=KINDS[seed % len(KINDS)],
        failure=failure,
        config=config,
        faults=Faults(delay_s=rng.choice((0.0001, 0.001, 0.005)), jitter_s=0.0002),
        barriers=set(rng.sample(range(CALLS), 3)),
        watermark_share=rng.choice((0.05, 0.3, 1.0)),
        victim=rng.choice(("b", "c")) if failure == "kill" else None,
    )


def partitioner_of(kind):
    if kind == "hash":
        return HashPartitioner(["key"], NODES)
    if kind == "range":
        return RangePartitioner(["key"], NODES, pa.table({"key": [10, 20]}))
    if kind == "custom":
        return CustomPartitioner(lambda batch: batch["key"].to_numpy() % 3, NODES)
    return RoundRobinPartitioner(NODES) if kind == "round robin" else BroadcastPartitioner(NODES)


class Source:
    """The rows of one sender, and the nodes that are to get them."""

    def __init__(self, kind, rng):
        self.partitioner = partitioner_of(kind)
        self.routed = {node: set() for node in NODES}
        self.optional = set()
        """The rows of calls that were cancelled, or are still running."""
        self.rows = self.barriers = self.watermark = 0
        self._kind, self._rng = kind, rng
        self._nodes_of = defaultdict(list)
        for index, part in partitioner_of(kind).split(pa.record_batch({"key": range(KEYS)})):
            for key in part["key"].to_pylist():
                self._nodes_of[key].append(NODES[index])

    def next_data(self, call):
        """A batch, a table or a stream; each has a few rows, or rarely many."""
        rng = self._rng
        shape = rng.choices(("batch", "table", "stream"), (8, 1, 1))[0]
        sizes = rng.choices((0, 1, 5, 20, 600), (1, 5, 10, 10, 0.4), k=1 if shape == "batch" else 4)
        turns = cycle(np.roll(NODES, -getattr(self.partitioner, "next", 0)).tolist())
        batches = [self._batch(call, size, turns) for size in sizes]
        if shape == "stream":
            return pa.RecordBatchReader.from_batches(batches[0].schema, batches)
        return batches[0] if shape == "batch" else pa.Table.from_batches(batches)

    def _batch(self, call, size, turns):
        rows = range(self.rows, self.rows + size)
        self.rows += size
        keys = self._rng.choices(range(KEYS if call % 50 < 30 else 1), k=size)  # with skew
        for row, key in zip(rows, keys, strict=True):
            for node in [next(turns)] if self._kind == "round robin" else self._nodes_of[key]:
                self.routed[node].add(row)
        self.optional.update(rows)
        columns = {"row": rows, "key": keys, "call": [call] * size}
        columns["barriers"] = [self.barriers] * size
        if call % 70 >= 60:  # another schema
            columns["extra"] = rows
        return pa.record_batch({name: np.array(each, np.int64) for name, each in columns.items()})


class History:
    def __init__(self, plan, simulation):
        self.plan, self.rng, self.network = plan, simulation.rng, simulation.network
        self.cluster = Cluster(simulation, dict.fromkeys(NODES, plan.config))
        self.sources = {name: Source(plan.kind, random.Random(self.rng.random())) for name in NODES}
        self.seen = Counter()
        self.opened, self.finished = set(), set()
        self.survivors = set(NODES) - {plan.victim}

    async def run(self):
        async with anyio.create_task_group() as tasks:
            for name in NODES:
                tasks.start_soon(self.run_node, name)
            tasks.start_soon(self.inject_faults)
        return self.seen

    async def inject_faults(self):
        """Faults follow the progress of a sender, so that they hit it while it collects."""
        cuts = self.rng.sample(range(5, CALLS), 6 if self.plan.failure == "cuts" else 2)
        kill = self.rng.randrange(20, CALLS - 20)
        for call in sorted({*cuts, kill}):
            await self.cluster.until(lambda call=call: self.seen["calls of a"] >= call)
            if call in cuts:
                self.network.reset_connections(*self.rng.sample(NODES, 2))
            if call == kill and self.plan.victim:
                self.cluster.scopes[self.plan.victim].cancel()
                self.network.host(self.plan.victim).crash()

    async def run_node(self, name):
        async with self.cluster.process(name) as process:
            partitioner = self.sources[name].partitioner
            async with process.exchange("x", partitioner, inputs=SENDERS) as exchange:
                await self.meet(self.opened, name, set(NODES))
                async with anyio.create_task_group() as tasks:
                    if name in SENDERS:
                        tasks.start_soon(self.produce, name, exchange)
                    await self.consume(name, exchange)
                await self.meet(self.finished, name, self.survivors)
            await anyio.sleep(LOSS_S)
            try:
                await process.sender.flush()
            except RemoteError as error:  # the victim died after this node's last call
                self.note_loss(error)
            process.check_idle()

    async def meet(self, arrived, name, expected):
        arrived.add(name)
        self.cluster.notify()
        await self.cluster.until(lambda: arrived >= expected)

    async def produce(self, name, exchange):
        source, rng = self.sources[name], self.rng
        await self.surviving(exchange, exchange.watermark(0))
        await anyio.sleep(0.1)  # the peers now know this node, so they notice its death
        for call in range(CALLS):
            first, data = source.rows, source.next_data(call)
            limit_s = rng.choice((0, 0.0005, 0.005, None))
            with anyio.move_on_after(limit_s if self.plan.failure != "cuts" else None) as scope:
                await self.surviving(exchange, exchange.send(data))
                source.optional.difference_update(range(first, source.rows))
            self.seen["cancelled"] += scope.cancelled_caught
            if rng.random() < self.plan.watermark_share or call == CALLS - 1:
                source.watermark = call + 1
                await self.surviving(exchange, exchange.watermark(call + 1))
            if call in self.plan.barriers:
                source.barriers += 1
                barrier = CheckpointBarrier(source.barriers, 1)
                await self.surviving(exchange, exchange.barrier(barrier))
            self.seen[f"calls of {name}"] += 1
            self.cluster.notify()
            if self.plan.victim and call == CALLS - 10:
                await anyio.sleep(LOSS_S)
            if rng.random() < 0.15:
                await anyio.sleep(rng.choice((0, 0.2, 0.5, 1, 3)) * LINGER_S)
        await self.surviving(exchange, exchange.end())

    async def surviving(self, exchange, call):
        """Only the victim may fail a call; the other nodes then still get their parts."""
        try:
            await call
        except RemoteError as error:
            self.note_loss(error)
            exchange.dismiss(error.peer)

    def note_loss(self, error):
        if error.peer != self.plan.victim:
            raise error
        self.seen["losses"] += 1

    async def consume(self, name, exchange):
        got = {sender: [] for sender in SENDERS}
        ended, barriers, watermark = set(), 0, 0
        while (event := await self.next_event(exchange)) is not None:
            peer, message = event
            if isinstance(message, Data):
                assert peer not in ended
                columns = message.batch.to_pydict()
                assert all(call >= watermark for call in columns["call"]), "behind a watermark"
                assert set(columns["barriers"]) <= {barriers}, "on the wrong side of a barrier"
                assert columns.get("extra", columns["row"]) == columns["row"]
                got[peer] += columns["row"]
                # Without coalescing in the channels, only a step has the rows of several calls.
                if peer == name or self.plan.config.coalesce_bytes == 1:
                    self.seen["shared steps"] += len(set(columns["call"])) > 1
            elif isinstance(message, Watermark):
                assert watermark <= message.timestamp
                watermark = message.timestamp
            elif isinstance(message, Barrier):
                barriers += 1
                assert message.barrier.checkpoint_id == barriers
            else:
                assert isinstance(message, End)
                ended.add(peer)
            if self.rng.random() < 0.1:
                await anyio.sleep(self.rng.uniform(0, 0.02))
        assert ended >= self.survivors.intersection(SENDERS)
        assert (barriers, watermark) == (len(self.plan.barriers), CALLS)
        for sender, rows in got.items():
            self.check_rows(self.sources[sender], name, rows, is_complete=sender in ended)

    async def next_event(self, exchange):
        while True:
            try:
                return await anext(exchange, None)
            except RemoteError as error:
                self.note_loss(error)

    def check_rows(self, source, node, rows, *, is_complete):
        assert rows == sorted(set(rows)), "out of order, or twice"
        assert source.routed[node].issuperset(rows), "on the wrong node"
        missing = source.routed[node] - source.optional - set(rows)
        if not is_complete:  # a killed sender delivers a prefix
            missing = {row for row in missing if rows and row < rows[-1]}
        assert not missing


@pytest.mark.slow
@seeds(VARIANTS, 40 * VARIANTS)
def test_rows_arrive_once_in_order_and_between_their_barriers_and_watermarks(seed):
    plan = plan_of(seed)
    seen = simulate(
        seed, lambda simulation: History(plan, simulation).run(), faults=plan.faults, limit_s=300
    ).result
    assert seen["shared steps"]
    if plan.failure == "cancellations":
        assert seen["cancelled"]
    if plan.failure == "kill":
        assert seen["losses"]
