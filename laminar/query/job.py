"""A query with its options, and the plan that the driver makes of it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from laminar.batch.request.inputs import check_table_names
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError
from laminar.io.commit.tables import open_table
from laminar.io.output_options import OutputOptions
from laminar.query.corrections.faults import Fault
from laminar.query.engine import check_version
from laminar.query.inputs.tables import Table, shared_number, table_of
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.operators import Exchange, Operator, Plan, Read
from laminar.query.plan.stages import Stage
from laminar.query.script import Script, Session


@dataclass(frozen=True, slots=True)
class SqlJob:
    """What the user asks for."""

    text: str
    spec: JobSpec
    """The inputs, the output and the size of the workers."""
    writes_files: bool
    """Otherwise the result waits for the caller in the folder ``spec.out``."""
    functions: tuple[Any, ...] = ()
    session: Session = field(default_factory=Session)
    views: tuple[str, ...] = ()
    """Statements of earlier calls, which precede ``text``."""
    calls: CallOptions = CallOptions()  # noqa: RUF009 - immutable

    @classmethod
    def of(cls, text: str, spec: JobSpec, *, writes_files: bool, **options: Any) -> SqlJob:
        """The job for the table that ``spec`` writes to. Raises ``ConfigError``."""
        check_version()
        if not isinstance(text, str):
            raise ConfigError(f"the query must be text, got {type(text).__name__}")
        text = text.removeprefix("\N{BYTE ORDER MARK}")  # from a file that was saved on Windows
        check_table_names([one.name for one in spec.named_inputs])
        if not writes_files and spec.writing != OutputOptions():
            raise ConfigError(
                "options for output files and tables require out; to sort, use ORDER BY"
            )
        target = open_table(spec.target)
        return cls(
            text, spec.for_table(target.writing if target else None), writes_files, **options
        )

    @property
    def partitions(self) -> int | None:
        """Those of each hash exchange, if the user has chosen them."""
        return (
            None
            if self.spec.compute and self.spec.compute.choose_partitions
            else self.spec.partitions
        )


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """Everything that is decided before the workers start."""

    tables: Mapping[int, Table]
    """By their numbers."""
    root: Plan | None
    """None if the query runs in one task."""
    schema: pa.Schema
    batch_rows: int
    partitions: int
    """The partitions of every hash exchange."""
    notes: tuple[str, ...]
    script: Script
    """What runs if ``root`` is None."""
    session: Session
    shared: tuple[Exchange, ...] = ()
    """The plans of the script's shared queries."""
    logical: tuple[bytes, ...] = ()
    """For a script with functions that runs in one task: the logical plans of its queries."""
    faults: frozenset[Fault] | None = None
    """What the script corrects; None if it is the user's text."""
    stored_partitions: int = 1
    """Those of the tables that are read in place; ``partitions`` is a multiple."""

    def inputs_of(self, stage: Stage) -> set[int]:
        """The stages that ``stage`` reads."""
        nodes = list(ops.walk(stage.plan)) if stage.plan else []
        nodes += (stage.shared[it] for it in map(shared_number, nodes.copy()) if it is not None)
        sampled = () if stage.sample is None else (stage.sample,)
        return {*stage.filters, *sampled, *(node.stage for node in nodes if isinstance(node, Read))}

    def table_rows(self, scan: Operator) -> float:
        """About the rows of the table that a scan reads."""
        table = self._table(scan)
        return table.size_bytes / max(1.0, table.plan.layout.row_bytes) if table else 0

    def scanned_bytes(self, plan: Plan) -> float:
        """The estimated size in memory of the columns that are scanned at or below ``plan``."""
        return sum(it.size_bytes * len(names) / len(it.schema) for it, names in self.scanned(plan))

    def scanned_bytes_max(self, plan: Plan | None) -> float:
        """Like :meth:`scanned_bytes`, if the scanned columns hold all text of their tables."""
        return sum(table.size_bytes * table.share_max(names) for table, names in self.scanned(plan))

    def scanned(self, plan: Plan | None) -> list[tuple[Table, list[str]]]:
        """The table and the columns of each scan at or below ``plan``."""
        found = []
        for node in ops.walk(plan, across=True) if plan else ():
            if isinstance(node, Operator) and (table := self._table(node)) is not None:
                found.append((table, scans.scanned_columns(node)))
            elif (number := shared_number(node)) is not None:
                found += self.scanned(self.shared[number])
        return found

    def describe(self, stage: Stage) -> str:
        """The inputs and the output of a stage, like ``orders, stage 1 → broadcast``."""
        if stage.plan is None:
            return "the whole query"
        numbers = ((node, shared_number(node)) for node in ops.walk(stage.plan))
        sources = [
            f"stage {node.stage}" if isinstance(node, Read) else table.name if table else ""
            for node in (it if number is None else stage.shared[number] for it, number in numbers)
            for table in [self._table(node)]
        ]
        keys = ", ".join(stage.schema.names[key] for key in stage.keys)
        output = f"hash by {keys}" if keys else stage.output or "result"
        sources += (f"stage {number}" for number in stage.filters)
        if stage.output == "bloom":
            output = f"Bloom filter of {keys}"
        elif stage.order:
            keys = ", ".join(stage.schema.names[key.position] for key in stage.order)
            output = f"{'ranges' if stage.output == 'range' else 'sample'} of {keys}"
        return f"{', '.join(dict.fromkeys(filter(None, sources))) or 'constants'} → {output}"

    def with_table_names(self, line: str) -> str:
        """A line of DataFusion's description, with a table or stage in place of temporary files."""

        def source(files: re.Match[str]) -> str:
            if stage := re.search(r"stage \d+", files[0]):
                return stage[0]
            if "shared/" in files[0]:
                return "shared rows"
            table = re.search(r"tables/(\d+)", files[0])
            return self.tables[int(table[1])].name if table else "no files"

        return re.sub(r"file_groups=\{.*?\]\]?\}", source, line)

    def _table(self, node: Plan) -> Table | None:
        if isinstance(node, Operator) and node.kind in ops.FILE_SCANS:
            return table_of(node, self.tables)
        return None
