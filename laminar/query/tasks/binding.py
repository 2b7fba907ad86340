"""Binds a stage to its inputs: a partition of its plan for each task, and the files for it."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count, groupby
from typing import Final, NamedTuple

from laminar.batch.protocol import Output
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input
from laminar.batch.scheduling.task_sizes import consecutive, evenly, task_count
from laminar.errors import QueryError
from laminar.io.read.dataset import split_of
from laminar.io.read.plan import estimated_bytes
from laminar.query.inputs.tables import Table, shared_number, table_of
from laminar.query.job import QueryPlan
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import building, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan, Read
from laminar.query.plan.stages import Stage
from laminar.query.tasks.groups import Group, Grouping, Measured, partitioned_reads
from laminar.query.tasks.slicing import Slice, sliced
from laminar.query.worker.downloads import Download
from laminar.query.worker.feeds import Convert, Feed, Fetch, Link, Piece, VerifyKeys
from laminar.query.worker.tasks import BoundPlan, Task

SERIAL_ROWS_MAX: Final = 1 << 20
"""Up to this limit, one task reads the first rows of an input."""

PLAN_TASKS: Final = 64
PLAN_TASK_BROADCAST_BYTES: Final = 64 << 10
"""A plan serves about so many tasks. Each plan builds its own broadcast tables, so it serves at
least one task for so many bytes of them."""


class _Slot(NamedTuple):
    """One partition of an operator."""

    feeds: tuple[Feed, ...] = ()
    size_bytes: float = 0
    group: Group | None = None


@dataclass(slots=True)
class Binding:
    """Makes the tasks of ``stage``. ``width`` counts the columns of a part of its plan."""

    query: QueryPlan
    stage: Stage
    outputs: Mapping[int, Sequence[Output]]
    memory: Memory
    cores: int
    bytes_min: int
    """A task is not made smaller than this to occupy more cores."""
    width: Callable[[Plan], int]
    numbers: Mapping[int, int]
    """The numbers under which stages ran, if those are others."""
    _groups: dict[int, list[Group]] = field(default_factory=dict)
    """By the ``id`` of each largest operator whose inputs are co-partitioned."""
    _chosen: Callable[[Group], bool] = bool
    _shared: list[Feed] = field(default_factory=list)
    _names: Iterator[int] = field(default_factory=count)

    def tasks(self, plan: Plan) -> tuple[list[BoundPlan], list[Task]]:
        """A plan is for a run of tasks. Hot partitions have plans with swapped joins."""
        self._check_windows(plan)
        self._find_groups(plan)
        swaps = (group.swapped for groups in self._groups.values() for group in groups)
        plans: list[BoundPlan] = []
        tasks: list[Task] = []
        for swapped in dict.fromkeys([frozenset[int](), *swaps]):
            self._shared, self._chosen = [], lambda group, wanted=swapped: group.swapped == wanted  # type: ignore[misc]
            bound, slots = self._bind(plan, None)
            shared, broadcast_bytes = tuple(self._shared), self._broadcast_bytes()
            plan_tasks = max(PLAN_TASKS, broadcast_bytes // PLAN_TASK_BROADCAST_BYTES)
            runs = evenly(len(slots), max(1, len(slots) // plan_tasks))
            slices = sliced(bound, runs) if len(runs) > 1 else [Slice(bound, 0)]
            for run, part in zip(runs, slices, strict=True):
                for partition, slot in enumerate(slots[run.start : run.stop], part.first):
                    if slot.group is not _NO_GROUP if slot.group else not swapped:
                        size = slot.group.size_bytes if slot.group else int(slot.size_bytes)
                        tasks.append(Task(len(plans), partition, slot.feeds, size))
                plans.append(BoundPlan(part.plan, shared, broadcast_bytes))
        return plans, tasks or [Task(0, None, (), 0)]

    def _find_groups(self, plan: Plan) -> None:
        if isinstance(plan, Operator) and ops.contains(plan, Kind.UNION):
            for one in plan.inputs:
                self._find_groups(one)
            return
        reads = partitioned_reads(plan)
        in_place = [it for it in ops.walk(plan) if isinstance(it, Operator) and it.partitioned_by]
        if not (reads or in_place):
            return
        partitions = self.query.partitions
        if reads and reads[0].distribution == "range":
            handles = (output.handle for output in self.outputs[reads[0].stage] if output.handle)
            partitions = next(handles).partitions
        step = partitions // self.query.stored_partitions if in_place else 1
        units = [range(start, start + step) for start in range(0, partitions, step)]
        stored = [0.0] * len(units)
        for scan in in_place:
            table = self._table(scan)
            for partition, splits in table.partitions().items():
                stored[partition] += estimated_bytes(splits, table.plan.layout) * _share(
                    table, scan
                )
        measured = {read.stage: Measured(self.outputs[read.stage]) for read in reads}
        grouping = Grouping(plan, measured, units, stored, self.memory, self.stage.output is None)
        self._groups[id(plan)] = grouping.groups(self.cores, self.bytes_min)

    def _check_windows(self, plan: Plan) -> None:
        """A window copies its partition once, so it can take half of the limit."""
        for read in properties.buffered_reads(plan):
            sizes = Measured(self.outputs[read.stage]).size_bytes
            size = max(sizes, default=0) if read.distribution == "hash" else sum(sizes)
            if size > self.memory.engine_bytes:
                raise QueryError(
                    f"stage {self.stage.number}: out of memory in a window function whose frame "
                    f"ends with its partition, which has {size >> 20:,} MiB: raise --memory-limit, "
                    "or --partitions unless one key has most of the rows; or join with a GROUP BY"
                )

    def _broadcast_bytes(self) -> int:
        sources = (feed.source.stage for feed in self._shared if isinstance(feed, Fetch))
        outputs = [output for stage in sources for output in self.outputs[stage]]
        return int(sum(hash_table_bytes(output.rows, output.size_bytes) for output in outputs))

    def _bind(
        self, plan: Plan, groups: Sequence[Group] | None, *, by_row: bool = False
    ) -> tuple[Plan, list[_Slot]]:
        """``plan`` with the names of its input files, and what each of its partitions needs."""
        if isinstance(plan, Exchange):
            raise TypeError("a stage cannot contain an exchange")
        if id(plan) in self._groups:
            groups = list(filter(self._chosen, self._groups[id(plan)])) or [_NO_GROUP]
        if isinstance(plan, Read):
            return self._read(plan, groups, by_row=by_row)
        if (number := shared_number(plan)) is not None:
            read, slots = self._read(self.stage.shared[number], None)
            return scans.with_files(plan, read.files), slots
        if not plan.inputs:
            return self._leaf(plan, groups)
        # Each task emits its state as one row, and some aggregates merge only a batch's first.
        by_row = properties.merges_totals(plan) or (
            by_row and plan.kind is Kind.COALESCE_PARTITIONS
        )
        sides = [self._bind(one, groups, by_row=by_row) for one in plan.inputs]
        bound, each = plan.over(*(one for one, _ in sides)), [slots for _, slots in sides]
        if plan.kind is Kind.UNION:
            return bound, [slot for slots in each for slot in slots]
        if properties.is_partitioned_join(plan):
            if groups and id(plan) in groups[0].swapped:
                bound = building.swapped(bound, *map(self.width, plan.inputs))
            return bound, [_together(pair) for pair in zip(*each, strict=True)]
        if plan.kind in ops.JOINS:  # the build side is a broadcast, or both sides are single
            return bound, [_together([each[0][0], slot]) for slot in each[1]]
        return bound, [_together(each[0])] if plan.kind is Kind.SORT_PRESERVING_MERGE else each[0]

    def _read(
        self, read: Read, groups: Sequence[Group] | None, *, by_row: bool = False
    ) -> tuple[Read, list[_Slot]]:
        sizes = [output.size_bytes for output in self.outputs[read.stage]]
        every_task, schema = range(len(sizes)), pickle.dumps(read.schema)

        def fetch(
            tasks: range,
            partitions: range | None = None,
            merged: int = 1,
            piece: Piece | None = None,
        ) -> Fetch:
            batch_bytes = 0 if by_row else self.memory.input_batch_bytes(merged)
            source = Input(self.numbers.get(read.stage, read.stage), tasks)
            return Fetch(self._name(), source, partitions, schema, batch_bytes, piece)

        if groups is not None and read.distribution in ("hash", "range"):
            feeds = [
                fetch(every_task, group.partitions, piece=group.pieces.get(read.stage))
                for group in groups
            ]
            slots = [_Slot((feed,), 0, group) for feed, group in zip(feeds, groups, strict=True)]
        else:
            parts = [every_task]
            if read.distribution == "merge":
                parts = consecutive(sizes, len(sizes))
            elif read.distribution == "spread":
                parts = consecutive(sizes, self._count(sum(sizes), self.memory.task_bytes))
            merged = len(parts) if read.distribution == "merge" else 1
            feeds = [fetch(part, None, merged) for part in parts]
            slots = [_Slot((it,), sum(sizes[n] for n in it.source.tasks)) for it in feeds]
        if read.distribution == "broadcast":
            self._shared += feeds
            slots = [_Slot()]
        return replace(read, files=tuple(feed.name for feed in feeds)), slots

    def _leaf(self, leaf: Operator, groups: Sequence[Group] | None) -> tuple[Operator, list[_Slot]]:
        table = table_of(leaf, self.query.tables) if leaf.kind in ops.FILE_SCANS else None
        if table is None:
            return leaf, [_Slot()] * scans.leaf_partitions(leaf)
        size = table.size_bytes * _share(table, leaf)
        # DataFusion has planned the operators above for one partition, or for any number.
        tasks = (
            self._count(size, task_sizes.SCAN_TASK_BYTES) if scans.leaf_partitions(leaf) > 1 else 1
        )
        by_group = groups if leaf.partitioned_by else None
        if table.is_in_place:
            scan, slots = self._scanned(leaf, table, tasks, by_group)
        elif table.is_plain:
            scan, slots = self._downloaded(leaf, table, tasks, by_group)
        else:
            scan, slots = self._converted(leaf, table, tasks, by_group)
        if by_group is None:
            return scan, [slot._replace(size_bytes=size / len(slots)) for slot in slots]
        stored = self.query.stored_partitions
        checks = (
            VerifyKeys(it, leaf.partitioned_by, stored) for it in self._parts(table, by_group)
        )
        return scan, [
            _Slot((check, *slot.feeds), 0, group)
            for check, slot, group in zip(checks, slots, by_group, strict=True)
        ]

    def _scanned(
        self, leaf: Operator, table: Table, tasks: int, groups: Sequence[Group] | None
    ) -> tuple[Operator, list[_Slot]]:
        files = scans.files_of(leaf)
        if groups is not None:
            by_source = {table.file(file.path).source: file for file in files}
            parts = []
            for part in self._parts(table, groups):
                sources = dict.fromkeys(split.source for split in part.plan.splits)
                parts.append([by_source[source] for source in sources if source in by_source])
        else:
            parts = scans.divided_files(files, tasks, table.row_groups)
        columns = tuple(scans.scanned_columns(leaf))
        return scans.with_file_groups(leaf, parts), [
            _Slot(
                tuple(Link(it.path, table.file(it.path).source, columns, it.offsets) for it in part)
            )
            for part in parts
        ]

    def _downloaded(
        self, leaf: Operator, table: Table, tasks: int, groups: Sequence[Group] | None
    ) -> tuple[Operator, list[_Slot]]:
        files = {table.file(it.path).source: it for it in scans.files_of(leaf)}
        if groups is not None:
            parts = [replace(table, plan=it.plan).pieces for it in self._parts(table, groups)]
        else:
            runs = consecutive([piece.size_bytes for _, piece in table.pieces], tasks)
            parts = [table.pieces[run.start : run.stop] for run in runs]
        columns, feeds = tuple(scans.scanned_columns(leaf)), []
        for part in parts:
            splits = (
                split_of(table.facts[name], [piece for _, piece in pieces])
                for name, pieces in groupby(part, lambda it: it[0].source)
            )
            named = tuple((self._name("parquet"), split) for split in splits)
            feeds.append(Download(named, columns, self.memory.limit_bytes // self.memory.threads))
        copies = [
            [scans.renamed(files[it.source], name) for name, it in feed.files] for feed in feeds
        ]
        return scans.with_file_groups(leaf, copies), [_Slot((feed,)) for feed in feeds]

    def _converted(
        self, leaf: Operator, table: Table, tasks: int, groups: Sequence[Group] | None
    ) -> tuple[Operator, list[_Slot]]:
        splits, columns = table.plan.splits, tuple(scans.scanned_columns(leaf))
        # Only one task may stop early: a part of a CSV file is confirmed by the one before it.
        rows = scans.limit_of(leaf)
        rows = rows if rows is not None and rows <= SERIAL_ROWS_MAX and groups is None else None
        if groups is not None:
            parts = self._parts(table, groups)
        else:
            runs = consecutive([split.size_bytes for split in splits], tasks if rows is None else 1)
            parts = [table.only(splits[run.start : run.stop]) for run in runs]
        feeds = [Convert(self._name(), part, columns, rows) for part in parts]
        return scans.with_files(leaf, [it.name for it in feeds]), [_Slot((it,)) for it in feeds]

    def _parts(self, table: Table, groups: Sequence[Group]) -> list[Table]:
        """The splits of a partitioned table that belong to each group."""
        stored = table.partitions()
        step = self.query.partitions // self.query.stored_partitions
        return [
            table.only(
                [split for first in it.partitions[::step] for split in stored[first // step]]
            )
            for it in groups
        ]

    def _table(self, scan: Operator) -> Table:
        if (table := table_of(scan, self.query.tables)) is None:
            raise TypeError("only the scan of an input can be partitioned")
        return table

    def _count(self, size_bytes: float, bytes_max: int) -> int:
        return task_count(size_bytes, bytes_max, self.cores, self.bytes_min)

    def _name(self, extension: str = "arrow") -> str:
        return f"{next(self._names)}.{extension}"


_NO_GROUP = Group(range(0))
"""The only partition of inputs that have no group in a plan: an operator cannot have none."""


def _together(slots: Sequence[_Slot]) -> _Slot:
    group = next((slot.group for slot in slots if slot.group), None)
    feeds = tuple(feed for slot in slots for feed in slot.feeds)
    return _Slot(feeds, sum(slot.size_bytes for slot in slots), group)


def _share(table: Table, scan: Operator) -> float:
    return len(scans.scanned_columns(scan)) / len(table.schema)
