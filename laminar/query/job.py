"""A query with its options, and the plan that the driver makes of it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Operator, Plan, Read
from laminar.query.plan.stages import Stage
from laminar.query.tables import Table, table_of
from laminar.repartition.spec import JobSpec


@dataclass(frozen=True, slots=True)
class SqlJob:
    """What the user asks for."""

    text: str
    spec: JobSpec
    """The inputs, the output and the size of the workers."""
    writes_files: bool
    """Otherwise the result is sent to the driver, which keeps it in the folder ``spec.out``."""
    partitions: int | None = None
    functions: tuple[Any, ...] = ()


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """Everything that is decided before the workers start."""

    tables: tuple[Table, ...]
    root: Plan | None
    """None if the query runs in one task."""
    schema: pa.Schema
    batch_rows: int
    partitions: int
    """The partitions of every hash exchange."""
    notes: tuple[str, ...]
    logical: bytes = b""
    """For a query with functions that runs in one task: its logical plan."""

    def scanned_bytes(self, plan: Plan) -> float:
        """The estimated size in memory of the columns that are scanned at or below ``plan``."""
        return sum(
            table.size_bytes * len(ops.scanned_columns(scan)) / len(table.schema)
            for scan in ops.walk(plan, across=True)
            if isinstance(scan, Operator) and (table := self._table(scan)) is not None
        )

    def describe(self, stage: Stage) -> str:
        """The inputs and the output of a stage, like ``orders, stage 1 → broadcast``."""
        if stage.plan is None:
            return "the whole query"
        sources = [
            f"stage {node.stage}" if isinstance(node, Read) else table.name if table else ""
            for node in ops.walk(stage.plan)
            for table in [self._table(node)]
        ]
        keys = ", ".join(stage.schema.names[key] for key in stage.keys)
        output = f"hash by {keys}" if keys else stage.output or "result"
        return f"{', '.join(dict.fromkeys(filter(None, sources))) or 'constants'} → {output}"

    def with_table_names(self, line: str) -> str:
        """A line of DataFusion's description, with a table or stage in place of temporary files."""

        def source(files: re.Match[str]) -> str:
            if stage := re.search(r"stage \d+", files[0]):
                return stage[0]
            table = re.search(r"tables/(\d+)", files[0])
            return self.tables[int(table[1])].name if table else "no files"

        return re.sub(r"file_groups=\{.*?\]\]?\}", source, line)

    def _table(self, node: Plan) -> Table | None:
        if isinstance(node, Operator) and node.kind in ops.FILE_SCANS:
            return table_of(node, self.tables)
        return None
