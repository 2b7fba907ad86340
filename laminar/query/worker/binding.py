"""Binds a stage to one worker: its share of the partitions, and the files that feed them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import TypeAlias

from laminar.io.read.plan import pack
from laminar.query.engine import Engine, with_types
from laminar.query.memory import divided
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, Kind, Operator, Plan, Read
from laminar.query.tables import Table, shared_number, table_of, write_arrow
from laminar.shuffle.partitioned import PartitionedShuffle

Feed: TypeAlias = tuple[Path, Callable[[Path], None]]
"""A file that a plan names, and the function that writes it."""

Task: TypeAlias = list[Feed] | None
"""The files of one partition of a plan; None if another worker executes that partition."""


@dataclass(slots=True)
class Binding:
    """Builds the plan of one stage for the worker ``rank`` of ``workers``."""

    engine: Engine
    tables: Sequence[Table]
    shuffles: Mapping[int, PartitionedShuffle]
    rank: int
    workers: int
    groups: Sequence[Sequence[int]]
    """The local partitions of hash exchanges, by task."""
    results: Sequence[Read] = ()
    """Those of the shared queries."""
    shared: list[Feed] = field(default_factory=list)
    """The files of broadcasts, which all tasks use."""
    _numbers: Iterator[int] = field(default_factory=count)

    def bind(self, plan: Plan, *, by_row: bool = False) -> tuple[Operator, list[Task]]:
        """``plan`` with file scans in place of reads, and a task for each of its partitions."""
        if isinstance(plan, Exchange):
            raise TypeError("a stage cannot contain an exchange")
        if isinstance(plan, Read):
            return self._read(plan, by_row=by_row)
        if (number := shared_number(plan)) is not None:
            scan, feeds = self._read(self.results[number])
            return ops.with_files(plan, [path for [path] in ops.file_groups(scan)]), feeds
        if not plan.inputs:
            return self._leaf(plan)
        # Each task emits its state as one row, and some aggregates merge only a batch's first.
        by_row = ops.merges_totals(plan) or (by_row and plan.kind is Kind.COALESCE_PARTITIONS)
        inputs, tasks = zip(*(self.bind(one, by_row=by_row) for one in plan.inputs), strict=True)
        if plan.kind is Kind.UNION:
            merged = [task for each in tasks for task in each]
        elif ops.is_partitioned_join(plan):
            merged = [_together(pair) for pair in zip(*tasks, strict=True)]
        elif plan.kind in ops.JOINS:  # the build side is a broadcast, or both sides are single
            merged = [_together([tasks[0][0], task]) for task in tasks[1]]
        elif plan.kind is Kind.SORT_PRESERVING_MERGE:
            merged = [_together(tasks[0])]
        else:
            merged = tasks[0]
        return plan.over(*inputs), merged

    def _leaf(self, leaf: Operator) -> tuple[Operator, list[Task]]:
        tasks: list[list[Feed]] = [[] for _ in range(ops.leaf_partitions(leaf))]
        table = table_of(leaf, self.tables) if leaf.kind in ops.FILE_SCANS else None
        if table and table.bucket:
            leaf = table.in_bucket(self.engine, leaf)
        elif table and not table.is_plain:
            splits, columns = table.plan.splits, ops.scanned_columns(leaf)
            parts = [splits] if len(tasks) == 1 else list(pack(splits, self.workers))
            convert = partial(table.convert, self.engine)
            tasks = [[self._feed(partial(convert, part, columns))] for part in parts]
            leaf = ops.with_files(leaf, [path.name for [(path, _)] in tasks])
        elif table and table.checksummed:
            verify = partial(table.verify, ops.scanned_columns(leaf))
            tasks = [[self._step(partial(verify, files))] for files in ops.file_ranges(leaf)]
        return leaf, [
            task if n % self.workers == self.rank else None for n, task in enumerate(tasks)
        ]

    def _read(self, read: Read, *, by_row: bool = False) -> tuple[Operator, list[Task]]:
        shuffle, columns = self.shuffles[read.stage], list(range(len(read.schema)))

        def write(partitions: Sequence[int], path: Path) -> None:
            batches = (batch for one in partitions for batch in shuffle.reader(one))
            if by_row:
                batches = (batch.slice(row, 1) for batch in batches for row in range(len(batch)))
            size = self.engine.memory.input_batch_bytes(
                len(groups) if read.distribution == "merge" else 1
            )
            pieces = (piece for batch in batches for piece in divided(batch.select(columns), size))
            write_arrow(path, read.schema, (with_types(piece, read.schema) for piece in pieces))

        if read.distribution == "hash":
            groups = self.groups
        else:
            groups = [[partition] for partition in shuffle.partition_rows] or [[]]
        feeds = [self._feed(partial(write, group)) for group in groups]
        paths = [path.name for path, _ in feeds]
        scan = ops.arrow_scan(self.engine.encoded_schema(read.schema), paths)
        if read.distribution == "broadcast":
            self.shared += feeds
            return scan, [[]]
        is_here = read.distribution in ("hash", "spread") or self.rank == 0
        return scan, [[feed] if is_here else None for feed in feeds]

    def _step(self, run: Callable[[], None]) -> Feed:
        """Work that precedes a task, but writes no file."""
        return self._feed(lambda _: run())

    def _feed(self, write: Callable[[Path], None]) -> Feed:
        return self.engine.folder / f"input-{next(self._numbers)}.arrow", write


def task_groups(
    shuffles: Sequence[PartitionedShuffle], task_bytes: int, tasks_min: int
) -> list[list[int]]:
    """Combine the local partitions of co-partitioned shuffles into tasks; there is at least one."""
    sizes: dict[int, int] = {}
    for shuffle in shuffles:
        for partition, size in shuffle.partition_bytes.items():
            sizes[partition] = sizes.get(partition, 0) + size
    limit = min(task_bytes, sum(sizes.values()) // tasks_min)
    groups: list[list[int]] = [[]]
    held = 0
    for partition, size in sorted(sizes.items()):
        if groups[-1] and held + size > limit:
            groups.append([])
            held = 0
        groups[-1].append(partition)
        held += size
    return groups


@contextmanager
def written(feeds: Sequence[Feed]) -> Iterator[None]:
    """The files exist within the block."""
    try:
        for path, write in feeds:
            write(path)
        yield
    finally:
        for path, _ in feeds:
            path.unlink(missing_ok=True)


def _together(tasks: Sequence[Task]) -> Task:
    return None if None in tasks else [feed for task in tasks for feed in task or ()]
