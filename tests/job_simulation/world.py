"""Runs a plan: whole nodes with a job on them, on a simulated network and a faulty store.

The observable output is an external table that takes part in the checkpoints. At the end it has
every row once, and every decided checkpoint is a consistent cut. All commits of a checkpoint
precede any commit of a later one.
"""

import json
import random
import zlib
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import anyio
import pyarrow as pa

from laminar.checkpoint.in_flight import in_flight_into, read_rows
from laminar.checkpoint.job import Job
from laminar.checkpoint.records import Checkpoint, decode_record, vnodes_of
from laminar.errors import LaminarError
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.state.snapshot import ChunkRef
from laminar.testing.faulty_store import FaultyStore, StoreFaults
from laminar.testing.simulation import Outcome, Simulation, simulate
from laminar.wire.messages import Barrier, Data
from tests.job_simulation.plan import FAULTS_END_S, SUPERVISOR, Plan, plan_of
from tests.simulation.world import inject_fault

LIMIT_S = 120.0
TURNS_MAX = 60_000
KEYS = [f"key-{number}" for number in range(12)]


class Violation(AssertionError):
    """An invariant was violated."""


def key_of(split: str, number: int) -> str:
    return KEYS[zlib.crc32(f"{split} {number}".encode()) % len(KEYS)]


class Counts(Counter):
    """Rows by key: the state of an operator."""

    def capture(self):
        return _Captured(dict(self))

    def restore(self, parts, store):
        self.clear()
        for chunks, vnodes, _ in parts:
            for chunk in chunks:
                for key, vnode, count in read_chunk(store, chunk):
                    if vnode in vnodes:
                        self[key] += count


class _Captured:
    def __init__(self, counts):
        self.counts = counts

    def write(self, store, prefix):
        vnodes = VNODES.vnodes(pa.record_batch({"key": list(self.counts)}, SCHEMA)).tolist()
        rows = [
            [key, vnode, self.counts[key]] for key, vnode in zip(self.counts, vnodes, strict=True)
        ]
        data = json.dumps(rows).encode()
        store.create(prefix, data)
        return [ChunkRef(prefix, len(data), zlib.crc32(data), len(rows))]


SCHEMA = pa.schema({"key": pa.string()})
VNODES = HashPartitioner(["key"], ["any"], 16)


def read_chunk(store, chunk):
    return json.loads(store.read(chunk.name).to_pybytes())


class Table:
    """An external database."""

    def __init__(self) -> None:
        self.prepared: dict[str, list] = {}
        self.committed: dict[str, list] = {}
        self.newest = 0

    def prepare(self, transaction: str, rows: list) -> str:
        self.prepared[transaction] = rows
        return transaction

    def commit(self, transactions) -> None:
        for transaction in transactions:
            if transaction not in self.prepared:
                raise Violation(f"{transaction} is to be committed and was never prepared")
            checkpoint = int(transaction.rpartition("-")[2])
            if transaction not in self.committed and checkpoint < self.newest:
                raise Violation(f"commit order: {transaction} follows checkpoint {self.newest}")
            self.newest = max(self.newest, checkpoint)
            self.committed[transaction] = self.prepared[transaction]

    def rows(self) -> Counter:
        return Counter(tuple(row) for rows in self.committed.values() for row in rows)


class World:
    def __init__(self, plan: Plan, simulation: Simulation) -> None:
        self.plan = plan
        self.simulation = simulation
        self.network = simulation.network
        self.rng = simulation.rng
        store_rng = random.Random(self.rng.random())
        self.store = CheckedStore(store_rng, plan.store_faults, self.check_record)
        self.table = Table()
        self.names = (*plan.nodes, SUPERVISOR) if plan.supervised else plan.nodes
        self.scopes: dict[str, anyio.CancelScope] = {}
        self.finished: set[str] = set()
        self.errors: Counter[str] = Counter()
        self.epochs = self.checkpoints = 0
        self.overtaken = self.overtaken_last = 0
        self.ids: dict[int, Checkpoint] = {}

    # -- nodes ---------------------------------------------------------------------------------

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.inject_faults)
            async with anyio.create_task_group() as nodes:
                for name in self.plan.nodes:
                    nodes.start_soon(self.run_node, name)
                if self.plan.supervised:
                    tasks.start_soon(self.run_node, SUPERVISOR)
            tasks.cancel_scope.cancel()
        self.check()

    async def run_node(self, name: str) -> None:
        """Restart a node until it has seen the job finish."""
        while name not in self.finished:
            with anyio.CancelScope() as self.scopes[name]:
                try:
                    await self.run_incarnation(name)
                    self.finished.add(name)
                except LaminarError as error:
                    self.errors[type(error).__name__] += 1
            await anyio.sleep(self.rng.choice((0.05, 0.5, 2.0)))

    async def run_incarnation(self, name: str) -> None:
        plan = self.plan
        peers = {other: f"{other}:1" for other in self.names if other != name}
        config = NodeConfig(name, f"{name}:1", peers=peers, shuffle=plan.shuffle)
        async with Node(config, network=self.network.host(name)) as node:
            while True:
                job = Job(
                    node,
                    "counts",
                    plan.nodes,
                    store=self.store,
                    coordinator=SUPERVISOR if plan.supervised else None,
                    config=plan.config,
                )
                await job.run(None if name == SUPERVISOR else Work(self, name))
                if name != SUPERVISOR:
                    return
                await anyio.sleep(0.1)  # a node may restart unaware that the job has finished

    # -- faults --------------------------------------------------------------------------------

    async def inject_faults(self) -> None:
        async with anyio.create_task_group() as tasks:
            if self.plan.killed_at_s is not None:
                tasks.start_soon(self.kill_permanently, self.plan.nodes[-1])
            for event in self.plan.fault_events:
                await anyio.sleep(max(0.0, event.at_s - anyio.current_time()))
                tasks.start_soon(self.inject, event)
            await anyio.sleep(FAULTS_END_S - anyio.current_time())
            self.network.calm()
            self.store.faults = StoreFaults()

    async def kill_permanently(self, name: str) -> None:
        await anyio.sleep(self.plan.killed_at_s)
        self.finished.add(name)
        self.crash(name)

    def crash(self, name: str) -> None:
        self.network.host(name).crash()
        self.scopes[name].cancel()

    def commit(self, name: str, transactions) -> None:
        chance = self.plan.lost_renames
        if chance and anyio.current_time() < FAULTS_END_S and self.rng.random() < chance:
            transactions = self.rng.sample(transactions, self.rng.randrange(len(transactions)))
            self.crash(name)
        self.table.commit(transactions)

    async def inject(self, event) -> None:
        _, kind, host, *_ = event
        if kind == "crash":
            self.crash(host)
        else:
            await inject_fault(self.network, event)

    # -- invariants ----------------------------------------------------------------------------

    def check(self) -> None:
        rows = self.table.rows()
        every = [
            (f"split-{split}", number)
            for split in range(self.plan.splits)
            for number in range(self.plan.rows)
        ]
        lost = [row for row in every if not rows[row]]
        twice = [row for row in rows if rows[row] > 1]
        if lost or twice or len(rows) != len(every):
            raise Violation(
                f"{len(lost)} rows lost, {len(twice)} counted twice: {(lost + twice)[:5]}"
            )

    def check_record(self, record) -> None:
        """The state of each checkpoint is that of exactly the rows before its positions.

        Rows in flight count as part of the state.
        """
        if not isinstance(record, Checkpoint):
            return
        self.checkpoints += 1
        if record.id in self.ids and self.ids[record.id] != record:
            raise Violation(f"two checkpoints have the id {record.id}")
        self.ids[record.id] = record
        counts: Counter[str] = Counter()
        for chunks in record.state.get("counts", {}).values():
            for chunk in chunks:
                counts.update({key: count for key, _, count in read_chunk(self.store, chunk)})
        for batch in self.in_flight(record, "first", "key"):
            self.overtaken += batch.num_rows
            counts.update(batch["key"].to_pylist())
        for batch in self.in_flight(record, "second", "split"):
            self.overtaken_last += batch.num_rows
        expected = Counter(
            key_of(split, number) for split, at in record.positions.items() for number in range(at)
        )
        if counts != expected:
            raise Violation(
                f"checkpoint {record.id} is no consistent cut: {counts - expected} too much, "
                f"{expected - counts} missing"
            )

    def in_flight(self, record, exchange, column):
        """The in-flight rows of ``exchange``, which partitions by ``column``."""
        for node in record.nodes:
            vnodes = vnodes_of(node, record.nodes, record.vnodes)
            parts = record.parts_of(in_flight_into(exchange), vnodes)
            yield from read_rows(self.store, parts, [column])


class Work:
    """A node's function: counts rows by key, and writes each to the table."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.plan, self.name = world, world.plan, name
        self.counts = Counts()

    async def __call__(self, epoch) -> None:
        self.world.epochs += 1
        self.counts.restore(epoch.state("counts"), epoch.store)
        out = epoch.sink("table", partial(self.world.commit, self.name))
        async with (
            epoch.exchange("first", ["key"]) as first,
            epoch.exchange("second", ["split"], forwards=True) as second,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(self.read, epoch, first)
            tasks.start_soon(self.write, epoch, second, out)
            async for _, message in first:
                if isinstance(message, Data):
                    await anyio.sleep(0 if self.plan.busy_last else self.plan.busy_s)
                    batch = first.more_rows(message.batch, 3 * self.plan.batch_rows)
                    self.counts.update(batch["key"].to_pylist())
                    await second.send(batch)
                elif isinstance(message, Barrier):
                    epoch.save(message, "counts", self.counts)
                    await second.barrier(message)
            await second.end()

    async def read(self, epoch, rows) -> None:
        plan = self.plan
        async with rows.source() as source:
            for index in range(epoch.nodes.index(self.name), plan.splits, len(epoch.nodes)):
                split = f"split-{index}"
                for first in range(epoch.positions.get(split, 0), plan.rows, plan.batch_rows):
                    numbers = range(first, min(plan.rows, first + plan.batch_rows))
                    batch = pa.record_batch(
                        {
                            "key": [key_of(split, number) for number in numbers],
                            "split": [split] * len(numbers),
                            "number": list(numbers),
                        }
                    )
                    await source.send(batch, {split: numbers.stop})
                    await anyio.sleep(plan.pause_s)

    async def write(self, epoch, rows, out) -> None:
        written = []
        async for _, message in rows:
            if isinstance(message, Data):
                await anyio.sleep(self.plan.busy_s if self.plan.busy_last else 0)
                columns = message.batch.to_pydict()
                written += zip(columns["split"], columns["number"], strict=True)
            elif isinstance(message, Barrier):
                name = f"{self.name}-{message.barrier.checkpoint_id}"
                out.prepare(
                    message, lambda name=name, rows=written: self.world.table.prepare(name, rows)
                )
                written = []


class CheckedStore(FaultyStore):
    """Checks each checkpoint once it is in the log."""

    def __init__(self, rng: random.Random, faults: StoreFaults, check_record) -> None:
        super().__init__(rng, faults)
        self._check_record = check_record

    def create(self, name, data) -> None:
        faults = self.faults
        if "/log/" in name:  # a torn record is ambiguous, so the job would be refused
            self.faults = replace(faults, torn=0.0)
        try:
            super().create(name, data)
        finally:
            self.faults = faults
            if "/log/" in name and name in self._objects:
                self._check_record(decode_record(name, self._objects[name], "counts"))


@contextmanager
def repeatable(seed: int, delay_s: float, commit_delay_s: float = 0.0):
    """Derive from ``seed`` all randomness and timing that the simulation does not control."""
    rng = random.Random(seed)

    async def run_sync(function, *args, abandon_on_cancel=False, limiter=None):
        await anyio.sleep(rng.random() * delay_s)
        if commit_delay_s and isinstance(function, partial) and function.func.__name__ == "commit":
            await anyio.sleep(rng.random() * commit_delay_s)
        result = function(*args)
        await anyio.sleep(rng.random() * delay_s)
        return result

    with (
        patch("anyio.to_thread.run_sync", run_sync),
        patch("secrets.SystemRandom", lambda: random.Random(rng.random())),
        patch("secrets.token_hex", lambda count=16: rng.randbytes(count).hex()),
        patch("secrets.token_bytes", lambda count=16: rng.randbytes(count)),
        patch("time.time_ns", lambda: 10**18 + int(anyio.current_time() * 10**9)),
    ):
        yield


def run_seed(seed: int) -> Outcome[World]:
    """Run the plan of ``seed``; raises :class:`Violation`."""
    plan = plan_of(seed)

    async def scenario(simulation: Simulation) -> World:
        world = World(plan, simulation)
        await world.run()
        return world

    with repeatable(seed, plan.store_delay_s, plan.commit_delay_s):
        return simulate(seed, scenario, faults=plan.faults, limit_s=LIMIT_S, turns_max=TURNS_MAX)
