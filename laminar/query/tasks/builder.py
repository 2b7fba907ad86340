"""Creates the tasks of a stage, by binding the leaves of its plan to input files.

DataFusion reads every input of a task from a file. Binding gives each leaf a file name per
partition, and a *feed* that creates that file on a worker. A task executes one partition of the
bound plan, after preparing the feeds of that partition::

    HashJoin
      Read(stage 1, files=[0.arrow, 1.arrow])     task 0 fetches 0.arrow and 2.arrow
      Read(stage 2, files=[2.arrow, 3.arrow])     task 1 fetches 1.arrow and 3.arrow
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, count
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.row_sizes import least_bytes
from laminar.batch.protocol import Output
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input
from laminar.batch.scheduling.task_sizes import split_by_size, split_evenly, task_count
from laminar.errors import QueryError
from laminar.io.read.plan import estimated_bytes
from laminar.io.schema import pack_schema
from laminar.partition.gather import is_view
from laminar.query.distribution.steps import Stage
from laminar.query.inputs.store import shared_number
from laminar.query.inputs.tables import Table, table_of
from laminar.query.job import QueryPlan
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import building, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan, Read
from laminar.query.plan.plain_text import with_plain_text
from laminar.query.tasks.groups import Group, Grouping, OutputSizes, partitioned_reads
from laminar.query.tasks.slicing import Slice, slice_plan
from laminar.query.tasks.table_scans import BoundScan, TableScan
from laminar.query.worker.feeds import Feed, Fetch, VerifyKeys
from laminar.query.worker.handover import can_hand_over
from laminar.query.worker.tasks import BoundPlan, Task
from laminar.support.option_names import spell

SERIAL_ROWS_MAX: Final = 1 << 20
"""Up to this ``LIMIT``, a single task reads the first rows of an input."""

SCAN_WAVES: Final = 4
SCAN_GROWTH_MAX: Final = 4
"""Fewer, larger scan tasks cost less to start, and combine more rows before a shuffle."""

STRING_BYTES_MAX: Final = 512 << 20
"""A larger partition has ``large_string``, because an array of ``string`` is limited to 2 GiB."""

PLAN_TASKS: Final = 64
"""The approximate number of tasks that share one bound plan."""

PLAN_TASK_BROADCAST_BYTES: Final = 64 << 10
"""Each plan builds its own broadcast hash tables, so it serves at least one task for every this
many bytes of those tables."""

_PLACEHOLDER_GROUP: Final = Group(range(0))
"""Stands in where a variant of the plan has no group, because an operator needs at least one
partition. No task executes the placeholder."""
HELD_BATCH_BYTES_MIN: Final = 256 << 10
"""Smaller batches are written and read about as fast as the tickets of ``worker.handover``."""


class _Partition(NamedTuple):
    """The inputs of one partition of a bound operator."""

    feeds: tuple[Feed, ...] = ()
    size_bytes: float = 0
    """The estimated size of the inputs. The size of ``group`` takes precedence."""
    group: Group | None = None
    """The shuffle partitions that are read, if there are co-partitioned inputs."""


@dataclass(slots=True)
class TaskBuilder:
    """Creates the tasks of ``stage``, once the stages that it reads are complete."""

    query: QueryPlan
    stage: Stage
    outputs: Mapping[int, Sequence[Output]]
    """The output of each task of the complete stages, by stage number."""
    memory: Memory
    cores: int
    bytes_min: int
    """A task is not made smaller than this just to occupy more cores."""
    writes_files: bool
    """Whether each task writes a file of the query's result."""
    width: Callable[[Plan], int]
    """Counts the output columns of a part of the stage's plan."""
    numbers: Mapping[int, int]
    """For each stage that ran under another number than the planner gave it: that number."""

    _groups: dict[int, list[Group]] = field(default_factory=dict)
    """The groups of each largest subtree with co-partitioned inputs, by the ``id`` of its root."""
    _swapped_joins: frozenset[int] = frozenset()
    """The joins that are swapped in the variant of the plan that is being bound."""
    _broadcasts: list[Fetch] = field(default_factory=list)
    """The feeds that all tasks of that variant need."""
    _file_numbers: Iterator[int] = field(default_factory=count)

    def tasks(self, plan: Plan) -> tuple[list[BoundPlan], list[Task]]:
        """Return the bound plans, and the tasks, which refer to the plans by position.

        A skewed partition may swap the sides of joins, so ``plan`` is bound in one *variant* for
        each set of swapped joins. Each variant is then sliced into plans for consecutive tasks.

        Raises :class:`~laminar.errors.QueryError` if a window's partition cannot fit in memory.
        """
        self._check_window_memory(plan)
        input_sizes = list(map(self._largest_partition_bytes, ops.reads(plan)))
        if input_sizes:
            text = pa.string() if max(input_sizes) <= STRING_BYTES_MAX else pa.large_string()
            plan = with_plain_text(plan, text)
        self._form_groups(plan)
        plans: list[BoundPlan] = []
        tasks: list[Task] = []
        for swapped_joins in self._variants():
            self._swapped_joins = swapped_joins
            self._broadcasts = []
            bound, partitions = self._bind(plan, groups=None)
            broadcasts = tuple(self._broadcasts)
            broadcast_bytes = self._broadcast_bytes()

            tasks_per_plan = max(PLAN_TASKS, broadcast_bytes // PLAN_TASK_BROADCAST_BYTES)
            plan_count = max(1, len(partitions) // tasks_per_plan)
            runs = split_evenly(len(partitions), plan_count)
            slices = slice_plan(bound, runs) if plan_count > 1 else [Slice(bound, 0)]
            for run, plan_slice in zip(runs, slices, strict=True):
                run_partitions = partitions[run.start : run.stop]
                first = plan_slice.first_partition
                run_tasks = list(self._make_tasks(len(plans), first, run_partitions))
                held = self._held_files(plan_slice.plan, run_tasks)
                plans.append(BoundPlan(plan_slice.plan, broadcasts, broadcast_bytes, held))
                tasks += run_tasks
        if not tasks:
            tasks.append(Task(0, None, (), 0))  # a stage without rows still has one task
        return plans, tasks

    def _variants(self) -> list[frozenset[int]]:
        """Return the distinct sets of swapped joins, starting with the empty set."""
        swapped = (group.swapped_joins for group in chain.from_iterable(self._groups.values()))
        return list(dict.fromkeys([frozenset[int](), *swapped]))

    def _make_tasks(
        self, plan_number: int, first_partition: int, partitions: Sequence[_Partition]
    ) -> Iterator[Task]:
        for number, partition in enumerate(partitions, first_partition):
            if partition.group is None:
                # Every variant has this partition, and only the first variant runs it.
                if not self._swapped_joins:
                    yield Task(plan_number, number, partition.feeds, int(partition.size_bytes))
            elif partition.group is not _PLACEHOLDER_GROUP:
                yield Task(plan_number, number, partition.feeds, partition.group.size_bytes)

    def _largest_partition_bytes(self, read: Read) -> int:
        """The size of the largest part of an input that cannot be divided among tasks."""
        outputs = self.outputs[read.stage]
        if read.distribution in ("hash", "range"):
            return max(OutputSizes(outputs).partition_bytes, default=0)
        return sum(output.size_bytes for output in outputs)

    def _check_window_memory(self, plan: Plan) -> None:
        for read in properties.buffered_reads(plan):
            size = self._largest_partition_bytes(read)
            # A window copies its partition once, so the partition can take half of the limit.
            if size > self.memory.engine_bytes:
                raise QueryError(
                    f"stage {self.stage.number}: out of memory in a window function whose frame "
                    f"ends with its partition, which has {size >> 20:,} MiB: raise "
                    f"{spell('--memory-limit')}, or {spell('--partitions')} unless one key has "
                    "most of the rows; or join with a GROUP BY"
                )

    def _broadcast_bytes(self) -> int:
        """Estimate the memory for the hash tables of the current variant's broadcasts."""
        outputs = chain.from_iterable(
            self.outputs[fetch.source.stage] for fetch in self._broadcasts
        )
        return int(sum(hash_table_bytes(output.rows, output.size_bytes) for output in outputs))

    def _held_files(self, plan: Plan, tasks: Sequence[Task]) -> frozenset[str]:
        """The files of a bound plan whose rows stay in memory. All its ``tasks`` must have room."""
        # The size of a task that shares a partition omits the rows that the others read too.
        if any(isinstance(feed, Fetch) and feed.piece for task in tasks for feed in task.feeds):
            return frozenset()

        task_bytes = max((task.size_bytes for task in tasks), default=0)
        names: set[str] = set()
        for read in ops.reads(plan):
            rows = sum(output.rows for output in self.outputs[read.stage])
            # A broadcast is written only once, and would stay beside its hash table.
            if not rows or read.distribution == "broadcast" or not can_hand_over(read.schema):
                continue
            row_bytes = sum(output.size_bytes for output in self.outputs[read.stage]) / rows
            view_bytes = sum(map(least_bytes, filter(is_view, read.schema.types)))  # not shuffled
            fits = task_bytes * (row_bytes + view_bytes) <= self.memory.held_bytes * row_bytes
            if fits and min(task_bytes, self.query.batch_rows * row_bytes) >= HELD_BATCH_BYTES_MIN:
                names.update(read.files)
        return frozenset(names)

    # -- groups of shuffle partitions ------------------------------------------------------------

    def _form_groups(self, plan: Plan) -> None:
        """Fill ``_groups``. The branches of a union are partitioned independently."""
        if isinstance(plan, Operator) and ops.contains(plan, Kind.UNION):
            for child in plan.inputs:
                self._form_groups(child)
            return
        reads = partitioned_reads(plan)
        stored_scans = [node for node in ops.walk_operators(plan) if node.partitioned_by]
        if not reads and not stored_scans:
            return

        partition_count = self.query.partitions
        if reads and reads[0].distribution == "range":
            handles = (output.handle for output in self.outputs[reads[0].stage] if output.handle)
            partition_count = next(handles).partitions
        # A stored partition covers several shuffle partitions, which one task must then read.
        unit_length = partition_count // self.query.stored_partitions if stored_scans else 1
        starts = range(0, partition_count, unit_length)
        units = [range(start, start + unit_length) for start in starts]

        grouping = Grouping(
            plan,
            output_sizes={read.stage: OutputSizes(self.outputs[read.stage]) for read in reads},
            units=units,
            stored_bytes=self._stored_bytes(stored_scans, len(units)),
            memory=self.memory,
            writes_files=self.writes_files,
        )
        self._groups[id(plan)] = grouping.groups(self.cores, self.bytes_min)

    def _stored_bytes(self, stored_scans: Sequence[Operator], unit_count: int) -> list[float]:
        """Estimate how much the scans read of each stored partition."""
        sizes = [0.0] * unit_count
        for scan in stored_scans:
            table = table_of(scan, self.query.tables)
            if table is None:
                raise TypeError("only the scan of an input can be partitioned")
            fraction = _column_fraction(table, scan)
            for partition, splits in table.partitions().items():
                sizes[partition] += estimated_bytes(splits, table.plan.layout) * fraction
        return sizes

    def _groups_of_variant(self, plan: Plan) -> list[Group]:
        all_groups = self._groups[id(plan)]
        groups = [group for group in all_groups if group.swapped_joins == self._swapped_joins]
        return groups or [_PLACEHOLDER_GROUP]

    # -- binding ---------------------------------------------------------------------------------

    def _bind(
        self, plan: Plan, groups: Sequence[Group] | None, *, batch_per_row: bool = False
    ) -> tuple[Plan, list[_Partition]]:
        """Return ``plan`` with the names of its input files, and the inputs of its partitions.

        Each co-partitioned leaf gets one partition for each of ``groups``.
        """
        if isinstance(plan, Exchange):
            raise TypeError("a stage cannot contain an exchange")
        if id(plan) in self._groups:
            groups = self._groups_of_variant(plan)
        if isinstance(plan, Read):
            return self._bind_read(plan, groups, batch_per_row=batch_per_row)
        shared_query = shared_number(plan)
        if shared_query is not None:
            read, partitions = self._bind_read(self.stage.shared[shared_query], groups=None)
            return scans.with_files(plan, read.files), partitions
        if not plan.inputs:
            return self._bind_leaf(plan, groups)

        # Below an aggregation without keys, each task has emitted its state as one row, and some
        # aggregate functions merge only the first row of a batch. A coalesce may lie in between.
        if plan.kind is not Kind.COALESCE_PARTITIONS:
            batch_per_row = properties.merges_totals(plan)
        bound_inputs = []
        partitions_by_input = []
        for child in plan.inputs:
            bound_child, partitions = self._bind(child, groups, batch_per_row=batch_per_row)
            bound_inputs.append(bound_child)
            partitions_by_input.append(partitions)
        bound = plan.with_inputs(*bound_inputs)
        if groups and id(plan) in groups[0].swapped_joins:
            build, probe = plan.inputs
            bound = building.swap_join_sides(bound, self.width(build), self.width(probe))
        return bound, _output_partitions(plan, partitions_by_input)

    def _bind_read(
        self, read: Read, groups: Sequence[Group] | None, *, batch_per_row: bool = False
    ) -> tuple[Read, list[_Partition]]:
        """Divide an earlier stage's output by ``groups``, or else by the tasks that wrote it."""
        stage = self.numbers.get(read.stage, read.stage)
        output_bytes = [output.size_bytes for output in self.outputs[read.stage]]
        writer_runs = self._divide_writers(read, output_bytes)
        merged_inputs = len(writer_runs) if read.distribution == "merge" else 1
        batch_bytes = 0 if batch_per_row else self.memory.input_batch_bytes(merged_inputs)
        new_fetch = partial(
            Fetch,
            packed_schema=pack_schema(read.schema),
            batch_bytes=batch_bytes,
            batch_rows=self.query.batch_rows,
            offset_column=read.offset_column,
        )

        fetches = []
        partitions = []
        if groups is not None and read.distribution in ("hash", "range"):
            all_writers = Input(stage, range(len(output_bytes)))
            for group in groups:
                name = self._new_file_name("arrow")
                piece = group.pieces.get(read.stage)
                fetch = new_fetch(name, all_writers, group.partitions, piece=piece)
                fetches.append(fetch)
                partitions.append(_Partition((fetch,), group=group))
        else:
            for writers in writer_runs:
                name = self._new_file_name("arrow")
                fetch = new_fetch(name, Input(stage, writers), None)
                fetches.append(fetch)
                size_bytes = sum(output_bytes[writers.start : writers.stop])
                partitions.append(_Partition((fetch,), size_bytes))
        if read.distribution == "broadcast":
            self._broadcasts += fetches  # fetched once for the plan, not for each task
            partitions = [_Partition()]
        return replace(read, files=tuple(fetch.name for fetch in fetches)), partitions

    def _divide_writers(self, read: Read, output_bytes: Sequence[int]) -> list[range]:
        """Return the runs of an earlier stage's tasks whose outputs are read together."""
        if read.distribution == "merge":
            return split_by_size(output_bytes, len(output_bytes))
        if read.distribution == "spread":
            readers = self._task_count(sum(output_bytes), self.memory.task_bytes)
            return split_by_size(output_bytes, readers)
        return [range(len(output_bytes))]

    def _bind_leaf(
        self, leaf: Operator, groups: Sequence[Group] | None
    ) -> tuple[Operator, list[_Partition]]:
        table = table_of(leaf, self.query.tables) if leaf.kind in ops.FILE_SCANS else None
        if table is None:
            return leaf, [_Partition()] * scans.leaf_partitions(leaf)
        if leaf.partitioned_by and groups is not None:
            return self._bind_stored_partitions(leaf, table, groups)

        size_bytes = table.size_bytes * _column_fraction(table, leaf)
        # DataFusion has planned the operators above either for one partition, or for any number.
        readers = 1
        if scans.leaf_partitions(leaf) > 1:
            readers = self._task_count(size_bytes, self._scan_task_bytes(table, size_bytes))
        scan, feeds_by_task = self._bind_scan(leaf, table, readers, fixed_parts=None)
        return scan, [_Partition(feeds, size_bytes / len(feeds_by_task)) for feeds in feeds_by_task]

    def _bind_stored_partitions(
        self, leaf: Operator, table: Table, groups: Sequence[Group]
    ) -> tuple[Operator, list[_Partition]]:
        """Give each group the files of its partitions, and a check that their keys belong there."""
        stored_count = self.query.stored_partitions
        unit_length = self.query.partitions // stored_count
        stored_splits = table.partitions()
        parts = []
        for group in groups:
            splits = []
            for unit_start in group.partitions[::unit_length]:
                splits += stored_splits[unit_start // unit_length]
            parts.append(table.for_task(splits))

        scan, feeds_by_task = self._bind_scan(leaf, table, len(parts), parts)
        partitions = []
        for group, part, feeds in zip(groups, parts, feeds_by_task, strict=True):
            key_check = VerifyKeys(part, leaf.partitioned_by, stored_count)
            partitions.append(_Partition((key_check, *feeds), group=group))
        return scan, partitions

    def _bind_scan(
        self, leaf: Operator, table: Table, readers: int, fixed_parts: Sequence[Table] | None
    ) -> BoundScan:
        table_scan = TableScan(leaf, table, readers, fixed_parts, self._new_file_name)
        if table.is_local_parquet:
            return table_scan.bind_links()
        if table.is_plain:
            return table_scan.bind_downloads(self.memory.limit_bytes // self.memory.threads)
        return table_scan.bind_conversions(SERIAL_ROWS_MAX)

    def _scan_task_bytes(self, table: Table, size_bytes: float) -> int:
        """Let tasks that need no copy of their input grow, as long as every core gets several."""
        usual_bytes = task_sizes.SCAN_TASK_BYTES
        if not table.is_local_parquet or not self.bytes_min:
            return usual_bytes
        even_bytes = math.ceil(size_bytes / self.cores / SCAN_WAVES)
        return min(max(usual_bytes, even_bytes), SCAN_GROWTH_MAX * usual_bytes)

    def _task_count(self, size_bytes: float, bytes_max: int) -> int:
        return task_count(size_bytes, bytes_max, self.cores, self.bytes_min)

    def _new_file_name(self, extension: str) -> str:
        return f"{next(self._file_numbers)}.{extension}"


def _output_partitions(operator: Operator, by_input: list[list[_Partition]]) -> list[_Partition]:
    """Derive the partitions of ``operator`` from the partitions of each of its inputs."""
    if operator.kind is Kind.UNION:
        return list(chain.from_iterable(by_input))
    if operator.kind in ops.JOINS:
        build, probe = by_input
        if properties.is_partitioned_join(operator):
            return [_combine(pair) for pair in zip(build, probe, strict=True)]
        # The build side is a broadcast, or both sides have one partition.
        return [_combine([build[0], partition]) for partition in probe]
    if operator.kind is Kind.SORT_PRESERVING_MERGE:
        return [_combine(by_input[0])]
    return by_input[0]


def _combine(partitions: Sequence[_Partition]) -> _Partition:
    """Return the partition that reads all of ``partitions``."""
    feeds = chain.from_iterable(partition.feeds for partition in partitions)
    group = next((partition.group for partition in partitions if partition.group), None)
    size_bytes = sum(partition.size_bytes for partition in partitions)
    return _Partition(tuple(feeds), size_bytes, group)


def _column_fraction(table: Table, scan: Operator) -> float:
    return len(scans.scanned_columns(scan)) / len(table.schema)
