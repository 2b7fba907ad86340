"""Generated engines on ``Job``, under faults and rescaling, against a fold in plain Python.

A row is ``(key, time, value)``. An engine has a source, one to three stages and a sink. The sender
maps each row to the key and time of the next stage, which passes it on or sums by both.

Invariants: the table has exactly the oracle's rows, also after the finished job is run again; no
row is late; idle and finished sources do not hold back the watermark.
"""

import random
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

import anyio
import pyarrow as pa

from laminar import (
    Barrier,
    ConfigError,
    Data,
    Job,
    KeyedState,
    Node,
    NodeConfig,
    SinglePartitioner,
    Watermark,
)
from laminar.testing.simulation import simulate
from tests.job_simulation.plan import SUPERVISOR, plan_of
from tests.job_simulation.world import LIMIT_S, Violation, World, repeatable

SCHEMA = pa.schema({"key": pa.int64(), "time": pa.int64(), "value": pa.int64()})
TAIL_TIME = 1000
"""The time of the rows that follow an idle period. No watermark reaches it."""
END_TIME = 2000
TURNS_MAX = 200_000


@dataclass(frozen=True)
class Stage:
    kind: Literal["local", "map", "window", "total"]
    """A local stage passes on the rows of its own node's source, but not its idleness."""
    keys: int
    width: int
    uses_forward: bool

    def placed(self, row):
        """``row`` with the key and the time that it has in this stage."""
        key, time, value = row
        if self.kind == "window":
            time += self.width - 1 - time % self.width
        return (3 * key + 1) % self.keys, END_TIME if self.kind == "total" else time, value

    @property
    def sums(self):
        return self.kind in ("window", "total")


@dataclass(frozen=True)
class Engine:
    lengths: tuple[int, ...]
    """The rows of each split."""
    idle_splits: frozenset[int]
    """These have one more row, which follows once the watermark has passed all others."""
    stages: tuple[Stage, ...]
    has_trailing_rows: bool
    """Whether the last stage sends its final rows after its loop, until the job has failed."""
    pause_s: float
    rescales: tuple[tuple[float, tuple[str, ...]], ...]
    end_faults: int
    """The most kills and rescales that a last barrier causes."""


def engine_of(seed, nodes):
    rng = random.Random(f"engine {seed}")
    lengths = tuple(rng.choice((0, 1, 4, 9)) for _ in range(rng.randint(1, 4)))
    kinds = rng.choices(("map", "window", "total"), k=rng.randint(1, 3))
    if len(kinds) > 1 and rng.random() < 0.3:
        kinds[0] = "local"
    stages = [
        Stage(
            kind, rng.choice((1, 2, 7)), rng.choice((1, 3)), kind == "local" or rng.random() < 0.7
        )
        for kind in kinds
    ]
    has_trailing_rows = stages[-1].sums and rng.random() < 0.2
    if has_trailing_rows:
        stages[-1] = replace(stages[-1], uses_forward=False)
    rescales = [(rng.uniform(0, 4), subset(rng, nodes)) for _ in range(rng.choice((0, 1, 3)))]
    idle_splits = [split for split in range(len(lengths)) if rng.random() < 0.3]
    return Engine(
        lengths=lengths,
        idle_splits=frozenset(() if kinds[0] == "local" else idle_splits),
        stages=tuple(stages),
        has_trailing_rows=has_trailing_rows,
        pause_s=rng.choice((0.0, 0.05, 0.3)),
        rescales=tuple(sorted(rescales)),
        end_faults=rng.choice((0, 1, 3)),
    )


def subset(rng, nodes):
    return tuple(sorted(rng.sample(nodes, rng.randint(1, len(nodes)))))


def source_row(split, time):
    return split + 5 * time, time, 1 + 100 * split + time


def oracle(engine):
    rows = [
        source_row(split, n) for split, count in enumerate(engine.lengths) for n in range(count)
    ]
    rows += [source_row(split, TAIL_TIME) for split in engine.idle_splits]
    for stage in engine.stages:
        rows = list(map(stage.placed, rows))
        if stage.sums:
            sums = Counter()
            for key, time, value in rows:
                sums[key, time] += value
            rows = [(*group, value) for group, value in sums.items()]
    return Counter(rows)


def to_batch(rows):
    return pa.record_batch([[row[column] for row in rows] for column in range(3)], schema=SCHEMA)


def to_rows(data):
    return list(zip(*(data[name].to_pylist() for name in SCHEMA.names), strict=True))


class EngineWorld(World):
    def __init__(self, plan, engine, simulation):
        super().__init__(plan, simulation)
        self.engine = engine
        self.members = subset(self.rng, plan.nodes)
        self.jobs = {}
        self.events = set()
        """What has happened in this run, to show what the seeds cover."""
        self.end_faults = engine.end_faults
        self.corrected_after = float("inf") if engine.has_trailing_rows else 0
        """The epoch after which final rows are sent at the last barrier."""
        self.watermarks = {}
        """The watermark of the sink, by epoch and node."""
        self.watermark_changed = anyio.Event()

    async def run(self):
        async with anyio.create_task_group() as self.tasks:
            for at_s, members in self.engine.rescales:
                self.tasks.start_soon(self.after, at_s, self.rescale, members)
            await super().run()
            self.tasks.cancel_scope.cancel()
        self.finished.clear()
        self.members = subset(self.rng, self.plan.nodes)
        async with anyio.create_task_group() as tasks:  # the finished job is run again
            for name in self.plan.nodes:
                tasks.start_soon(self.run_node, name)
        self.check()

    async def run_incarnation(self, name):
        peers = {other: f"{other}:1" for other in self.names if other != name}
        config = NodeConfig(name, f"{name}:1", peers=peers, shuffle=self.plan.shuffle)
        async with Node(config, network=self.network.host(name)) as node:
            while True:
                job = self.jobs[name] = Job(
                    node,
                    "counts",
                    self.members,
                    store=self.store,
                    coordinator=SUPERVISOR if self.plan.supervised else None,
                    config=self.plan.config,
                )
                try:
                    await job.run(None if name == SUPERVISOR else partial(run_epoch, self))
                except ConfigError as error:
                    if not (self.engine.has_trailing_rows and "would lose" in str(error)):
                        raise Violation(f"a correct engine was refused: {error}") from error
                    self.events.add("trailing rows refused")
                    self.corrected_after = min(self.corrected_after, max(self.watermarks)[0])
                    raise
                except BaseExceptionGroup as group:
                    # A node that is killed while it fails raises its cancellation too.
                    rest = group.split(ConfigError)[1]
                    if rest is None or not self.engine.has_trailing_rows:
                        raise
                    raise rest from None
                finally:
                    del self.jobs[name]
                if name != SUPERVISOR:
                    return
                await anyio.sleep(0.1)  # a node may restart unaware that the job has finished

    async def after(self, delay_s, function, *args):
        await anyio.sleep(delay_s)
        function(*args)

    def rescale(self, members):
        self.members = members
        for job in self.jobs.values():
            job.set_nodes(members)

    def disturb_end(self):
        """Kill a node or rescale, shortly before or after the last checkpoint is committed."""
        if self.end_faults and self.rng.random() < 0.5:
            self.end_faults -= 1
            delay_s = self.rng.random() * self.rng.choice((0.0, 0.05, 0.5))
            if self.rng.random() < 0.7:
                self.tasks.start_soon(self.after, delay_s, self.crash, self.rng.choice(self.names))
            else:
                members = subset(self.rng, self.plan.nodes)
                self.tasks.start_soon(self.after, delay_s, self.rescale, members)

    def check_record(self, record):
        if getattr(record, "last", False):
            self.ids[record.id] = record
            if len({last.nodes for last in self.ids.values()}) > 1:
                self.events.add("rescaled after the last checkpoint")
            if len(self.ids) > 1:
                self.events.add("recovered from the last checkpoint")

    def check(self):
        found, expected = self.table.rows(), oracle(self.engine)
        if found != expected:
            raise Violation(f"missing: {expected - found}, unexpected: {found - expected}")


async def run_epoch(world, epoch):
    stages = world.engine.stages
    aligned = any(stage.kind == "window" for stage in stages)
    sink = epoch.sink("table", partial(world.commit, epoch.node))
    world.watermarks[epoch.number, epoch.node] = None
    async with AsyncExitStack() as stack:
        exchanges = []
        for number, stage in enumerate([*stages, None]):
            is_local = stage is not None and stage.kind == "local"
            by = SinglePartitioner(epoch.node) if is_local else ["key", "time"]
            exchange = epoch.exchange(str(number), by, forwards=number > 0, aligned=aligned)
            exchanges.append(await stack.enter_async_context(exchange))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(read, world, epoch, exchanges[0])
            for number in range(len(stages)):
                tasks.start_soon(Operator(world, epoch, number, exchanges).run)
            await write(world, epoch, exchanges[-1], sink)


async def read(world, epoch, rows):
    engine, first = world.engine, world.engine.stages[0]
    splits = range(epoch.nodes.index(epoch.node), len(engine.lengths), len(epoch.nodes))
    async with rows.source() as source:
        for time in range(max((engine.lengths[split] for split in splits), default=0)):
            for split in splits:
                if epoch.positions.get(str(split), 0) <= time < engine.lengths[split]:
                    row = first.placed(source_row(split, time))
                    await source.send(to_batch([row]), {str(split): time + 1})
                    await anyio.sleep(engine.pause_s)
            await source.watermark(time + 1)
        if first.kind == "local":  # as the guide advises
            await source.watermark(max(engine.lengths))
        for split in sorted(engine.idle_splits.intersection(splits)):
            if f"tail {split}" not in epoch.positions:
                world.events.add("idle source")
                await source.idle()
                await wait_for_highest_watermark(world, epoch)
                await source.watermark(0)  # ends the idleness
                row = first.placed(source_row(split, TAIL_TIME))
                await source.send(to_batch([row]), {f"tail {split}": True})


async def wait_for_highest_watermark(world, epoch):
    highest = max(world.engine.lengths)
    while any((world.watermarks.get((epoch.number, node)) or 0) != highest for node in epoch.nodes):
        await world.watermark_changed.wait()


class Operator:
    def __init__(self, world, epoch, number, exchanges):
        self.world, self.epoch, self.name = world, epoch, f"sums-{number}"
        self.stage, *self.later = world.engine.stages[number:]
        self.rows, self.output = exchanges[number : number + 2]
        self.sends_after_loop = not self.later and epoch.number <= world.corrected_after
        self.sums = KeyedState(["key", "time"])
        self.sums.restore(epoch.state(self.name), epoch.store)
        self.sums.expect(SCHEMA)
        self.watermark = 0

    async def run(self):
        if self.stage.uses_forward:
            async for _, message in self.rows.forward(self.output):
                await self.handle(message)
            return
        async for _, message in self.rows:
            await self.handle(message)
            if isinstance(message, Barrier):
                await self.output.barrier(message)
            elif isinstance(message, Watermark):
                await self.output.watermark(message.timestamp)
        if self.sends_after_loop:
            await self.emit_before(END_TIME + 100)
        await self.output.end()

    async def handle(self, message):
        if isinstance(message, Data):
            await anyio.sleep(self.world.plan.busy_s / 10)
            rows = to_rows(message.batch)
            check_on_time(rows, self.watermark)
            if self.stage.sums:
                self.add(rows)
            else:
                await self.send(rows)
        elif isinstance(message, Watermark):
            self.watermark = message.timestamp
            await self.emit_before(self.watermark)
        elif isinstance(message, Barrier):
            if message.is_last and not self.sends_after_loop:
                await self.emit_before(END_TIME + 100)
            self.epoch.save(message, self.name, self.sums)

    def add(self, rows):
        sums = Counter()
        for key, time, value in [*to_rows(self.sums.rows()), *rows]:
            sums[key, time] += value
        self.sums.put(to_batch([(*group, value) for group, value in sums.items()]))

    async def emit_before(self, time):
        if len(self.sums) and (due := [row for row in to_rows(self.sums.rows()) if row[1] < time]):
            await self.send(sorted(due))
            self.sums.delete(to_batch(due))

    async def send(self, rows):
        await self.output.send(
            to_batch(list(map(self.later[0].placed, rows)) if self.later else rows)
        )


def check_on_time(rows, watermark):
    if late := [row for row in rows if row[1] < (watermark or 0)]:
        raise Violation(f"{late} follow the watermark {watermark}")


async def write(world, epoch, rows, sink):
    written, watermark = [], None
    async for _, message in rows:
        if isinstance(message, Data):
            check_on_time(to_rows(message.batch), watermark)
            written += to_rows(message.batch)
        elif isinstance(message, Watermark):
            watermark = world.watermarks[epoch.number, epoch.node] = message.timestamp
            world.watermark_changed.set()
            world.watermark_changed = anyio.Event()
        elif isinstance(message, Barrier):
            name = f"{epoch.node}-{message.barrier.checkpoint_id}"
            sink.prepare(message, partial(world.table.prepare, name, written))
            written = []
            if message.is_last:
                if (watermark or 0) != max(world.engine.lengths):
                    raise Violation(f"the watermark is held back at {watermark}")
                world.disturb_end()


def plans_of(seed):
    plan = replace(plan_of(seed), killed_at_s=None)
    return plan, engine_of(seed, plan.nodes)


def run_engine_seed(seed):
    """Run the engine of ``seed``; raises :class:`Violation`."""
    plan, engine = plans_of(seed)

    async def scenario(simulation):
        world = EngineWorld(plan, engine, simulation)
        await world.run()
        return world

    with repeatable(seed, plan.store_delay_s, plan.commit_delay_s):
        return simulate(seed, scenario, faults=plan.faults, limit_s=LIMIT_S, turns_max=TURNS_MAX)
