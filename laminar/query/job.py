"""``SqlJob``, a query with its options, and ``QueryPlan``, which ``planning`` makes of it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import pyarrow as pa

from laminar.batch.request.inputs import check_table_names
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, QueryError
from laminar.io.commit.tables import open_table
from laminar.io.output_options import OutputOptions
from laminar.query.corrections.faults import Fault
from laminar.query.distribution.steps import QueryContext, Stage
from laminar.query.engine import Engine, check_version
from laminar.query.engine_errors import FAR_TRY_CAST, LOST_FRACTION, is_time_out_of_range
from laminar.query.inputs.row_groups import RowGroupPruner
from laminar.query.inputs.store import shared_number
from laminar.query.inputs.tables import Table, table_of
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.operators import Exchange, Operator, Plan, Read
from laminar.query.script import Script, Session, TimeFallback, shared_name
from laminar.query.user_functions import PackedFunction, share


@dataclass(frozen=True, slots=True)
class SqlJob:
    """A query as the user has submitted it."""

    text: str
    spec: JobSpec
    """The inputs, the output and the size of the workers."""
    writes_files: bool
    """Whether the result is published as files. If not, it waits for the caller in ``spec.out``."""
    functions: tuple[Any, ...] = ()
    """The user's DataFusion UDFs."""
    session: Session = field(default_factory=Session)
    views: tuple[str, ...] = ()
    """The ``CREATE VIEW`` statements of earlier calls, which precede ``text``."""
    calls: CallOptions = CallOptions()  # noqa: RUF009 - immutable
    packed_functions: tuple[PackedFunction, ...] = ()
    """The Python functions to which the scalar ones among ``functions`` refer."""

    @classmethod
    def of(cls, text: str, spec: JobSpec, *, writes_files: bool, **options: Any) -> SqlJob:
        """Validate a request, and adapt it to its target table. Raises ``ConfigError``."""
        check_version()
        text = text.removeprefix("\N{BYTE ORDER MARK}")  # from a file that was saved on Windows
        check_table_names([named_input.name for named_input in spec.named_inputs])
        if not writes_files and spec.writing != OutputOptions():
            raise ConfigError(
                "options for output files require out or table; to sort, use ORDER BY"
            )
        target = open_table(spec.target)
        spec = spec.for_table(target.writing if target else None)
        shared = list(share(options.pop("functions", ())))
        functions = tuple(udf for udf, _ in shared)
        packed = tuple(function for _, function in shared if function)
        return cls(text, spec, writes_files, functions, packed_functions=packed, **options)

    def widened_after(self, error: QueryError, *, is_planning: bool = False) -> SqlJob | None:
        """Return the job with the next fallback for times, if one may avoid ``error``."""
        fallback = current = self.session.time_fallback
        if LOST_FRACTION in str(error):
            fallback |= TimeFallback.FRACTIONS
        elif is_time_out_of_range(str(error)):
            fallback |= TimeFallback.FAR_OPERANDS
            if fallback == current or not (is_planning or FAR_TRY_CAST in str(error)):
                fallback |= TimeFallback.ALL_OPERANDS
        if fallback == current:
            return None
        return replace(self, session=replace(self.session, time_fallback=fallback))

    @property
    def partitions(self) -> int | None:
        """The user's number of partitions per hash exchange, or None to let the planner choose."""
        if self.spec.compute and self.spec.compute.choose_partitions:
            return None
        return self.spec.partitions

    @property
    def function_names(self) -> list[str]:
        """The SQL names of the user's functions."""
        return [function.name for function in self.functions]

    @property
    def memory(self) -> Memory:
        """The memory budget of each worker."""
        return Memory(self.spec.memory_limit_bytes, self.spec.threads)


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """Everything that the driver decides about a query before the workers start."""

    tables: Mapping[int, Table]
    """The input tables, by ``Table.number``."""
    root: Plan | None
    """The tree of operators and exchanges, or None if the query runs in one task."""
    schema: pa.Schema
    batch_rows: int
    partitions: int
    """The number of partitions of every hash exchange."""
    notes: tuple[str, ...]
    script: Script
    """The SQL that the single task plans and runs if ``root`` is None."""
    session: Session
    shared: Mapping[int, Exchange] = field(default_factory=dict)
    """The plans of the script's shared queries by their numbers, apart from inlined ones."""
    logical: tuple[bytes, ...] = ()
    """The logical plans of the script's queries, if they must carry UDFs to a single task."""
    faults: frozenset[Fault] | None = None
    """The faults that the script corrects, or None if it is the user's text."""
    declared_types: tuple[pa.DataType | None, ...] = ()
    """For each column of the result that holds instants without a zone, its type with the zone."""
    doubts: Mapping[int, str] = field(default_factory=dict)
    """By position, the result's columns that are :mod:`doubtful <laminar.io.read.doubts>`."""
    row_bytes: float = 0
    """The estimated size of the widest rows, for which stages lower ``batch_rows``."""
    stored_partitions: int = 1
    """The partition count of the tables that need no shuffle; ``partitions`` is a multiple."""
    sorts_per_thread: int = 1
    """The sorts that are open at the same time in each thread, if ``root`` is None."""
    single_parts: Mapping[int, QueryPlan] = field(default_factory=dict)
    """The plans of the shared queries that run in one task, by their numbers."""

    def part_for(self, stage: Stage) -> QueryPlan:
        """The plan that the only task of a stage without operators runs."""
        if stage.output is None:
            return self
        return self.single_parts[min(self.single_parts.keys() - stage.shared.keys())]

    def shared_reads(self, stage: Stage) -> dict[int, Read]:
        """The results of shared queries that a stage without operators reads, by their numbers."""
        script = self.part_for(stage).script
        reads = stage.shared.items()
        return {number: read for number, read in reads if script.reads(shared_name(number))}

    def inputs_of(self, stage: Stage) -> set[int]:
        """The numbers of the stages whose rows, Bloom filters or samples ``stage`` needs."""
        inputs = {test.stage for test in stage.filters}
        if stage.sample is not None:
            inputs.add(stage.sample)
        if stage.plan is None:
            inputs.update(read.stage for read in self.shared_reads(stage).values())
        for node in _stage_nodes(stage):
            if isinstance(node, Read):
                inputs.add(node.stage)
        return inputs

    def start(
        self, job: SqlJob, open_engine: Callable[[], Engine]
    ) -> tuple[QueryPlan, QueryContext]:
        """Return a copy for one run, to whose tables the returned context adds pruned ones."""
        pruner = RowGroupPruner(open_engine, dict(self.tables))
        plan = replace(self, tables=pruner.tables)
        return plan, QueryContext(pruner, plan.scanned_bytes, self.batch_rows, job.function_names)

    def describe_skipped(self, stage: Stage) -> tuple[str, ...]:
        """Say what each scan of a stage skips, like ``sales: skipped 3 of 4 files``."""
        lines = []
        for node in _stage_nodes(stage):
            if isinstance(node, Operator) and (table := self._scanned_table(node)):
                if skipped := table.describe_skipped():
                    lines.append(f"{table.name}: skipped {skipped}")
                if scans.has_row_filter(node):
                    lines.append(f"{table.name}: decoded only the rows that pass a filter")
        return tuple(lines)

    def scanned_bytes(self, plan: Plan) -> float:
        """The estimated size in memory of the columns that are scanned at or below ``plan``."""
        return sum(
            table.size_bytes * len(columns) / len(table.schema)
            for table, columns in self.table_scans(plan)
        )

    def scanned_bytes_max(self, plan: Plan | None) -> float:
        """The size in memory of the scanned columns, if they hold all the text of their tables."""
        return sum(
            table.size_bytes * table.share_max(columns) for table, columns in self.table_scans(plan)
        )

    def table_scans(self, plan: Plan | None) -> list[tuple[Table, list[str]]]:
        """The table and the columns of each scan at or below ``plan``.

        A shared query counts once, however often it is read.
        """
        table_scans = []
        unvisited = [] if plan is None else [plan]
        seen_numbers = set()
        while unvisited:
            for node in ops.walk(unvisited.pop(), across=True):
                table = self._scanned_table(node)
                if isinstance(node, Operator) and table is not None:
                    table_scans.append((table, scans.scanned_columns(node)))
                elif (number := shared_number(node)) is not None and number not in seen_numbers:
                    seen_numbers.add(number)
                    unvisited.append(self.shared[number])
        return table_scans

    def describe(self, stage: Stage) -> str:
        """The inputs and the output of a stage, like ``orders, stage 1 → broadcast``."""
        if stage.plan is None:
            return "the whole query" if stage.output is None else "one task → spread"
        sources = []
        for node in _stage_nodes(stage):
            table = self._scanned_table(node)
            if isinstance(node, Read):
                sources.append(f"stage {node.stage}")
            elif table is not None and table.name:
                sources.append(table.name)
        for test in stage.filters:
            sources.append(f"stage {test.stage}")
        inputs = ", ".join(dict.fromkeys(sources)) or "constants"
        return f"{inputs} → {_describe_output(stage)}"

    def with_table_names(self, line: str) -> str:
        """Replace the temporary files in a line of DataFusion's plan by their table or stage."""

        def source_name(files: re.Match[str]) -> str:
            if stage := re.search(r"stage \d+", files[0]):
                return stage[0]
            if "shared/" in files[0]:
                return "shared rows"
            if table := re.search(r"tables/(\d+)", files[0]):
                return self.tables[int(table[1])].name
            return "no files"

        return re.sub(r"file_groups=\{.*?\]\]?\}", source_name, line)

    def _scanned_table(self, node: Plan) -> Table | None:
        if isinstance(node, Operator) and node.kind in ops.FILE_SCANS:
            return table_of(node, self.tables)
        return None


def _stage_nodes(stage: Stage) -> Iterator[Plan]:
    """Walk the plan of a stage. The scan of a shared query appears as a read of its stage."""
    if stage.plan is None:
        return
    for node in ops.walk(stage.plan):
        number = shared_number(node)
        yield node if number is None else stage.shared[number]


def _describe_output(stage: Stage) -> str:
    names = stage.schema.names
    hash_keys = ", ".join(names[key] for key in stage.keys)
    if stage.output == "bloom":
        return f"Bloom filter of {hash_keys}"
    if stage.order:
        sort_keys = ", ".join(names[key.position] for key in stage.order)
        if stage.output == "range":
            return f"ranges of {sort_keys}"
        return f"sample of {sort_keys}"
    if hash_keys:
        return f"hash by {hash_keys}"
    return stage.output or "result"
