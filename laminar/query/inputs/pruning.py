"""Applies the demand of a scan to the files of an input, or to the row groups of those files."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate, compress
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from laminar.errors import QueryError
from laminar.io.read.where.bounds import Known, bounds_of
from laminar.query.engine import Engine, engine_errors
from laminar.query.inputs.tables import Table, table_of, write_arrow
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.demands import Demand, Rewriter
from laminar.query.plan.expressions import UNKNOWN


class Possible(NamedTuple):
    """The outcome of a demand's conditions."""

    parts: list[bool]
    """Whether each part may have a row that passes."""
    is_exact: bool
    """Whether all rows of those parts pass."""


def possible(engine: Engine, table: Table, demand: Demand, parts: Sequence[Known]) -> Possible:
    """Evaluate the conditions for ``parts`` of ``table``."""
    kept = np.ones(len(parts), np.bool_)
    fields = {it.name: it for it in table.schema if it.name in demand.columns}
    if not (parts and demand.conditions) or len(fields) < len(demand.columns):
        return Possible(kept.tolist(), not demand.conditions)
    bounds = {name: bounds_of(field, parts) for name, field in fields.items()}
    scanned = table.scanned_schema(engine)
    types = {name: scanned.field(name).type for name in fields}
    rewriter = Rewriter(types, [name for name, it in bounds.items() if it.is_constant])
    columns = [
        array
        for name, (low, high, nulls, _) in bounds.items()
        for array in (low.cast(types[name]), high.cast(types[name]), nulls)
    ]
    is_exact = bool(columns) and all(map(rewriter.is_exact, demand.conditions))
    if tests := [it for it in map(rewriter.may, demand.conditions) if it != UNKNOWN and columns]:
        rows = pa.record_batch(columns, [str(number) for number in range(len(columns))])
        write_arrow(engine.folder / "bounds.arrow", rows.schema, [rows])
        scan = scans.arrow_scan(engine.encoded_schema(rows.schema), ["bounds.arrow"])
        for test in tests:
            try:
                with engine_errors("a filter"):
                    plan = engine.load(ops.encode(building.project(scan, [("may", test)])))
                    outcomes = [
                        it for batch in engine.execute(plan, 0) for it in batch[0].to_pylist()
                    ]
                kept &= [it is not False for it in outcomes]
            except QueryError:  # the query reports it if a row causes it too
                is_exact = False
    return Possible(kept.tolist(), is_exact)


class Narrowing:
    """Gives each scan a table with only the row groups that it needs."""

    def __init__(self, engine: Engine, tables: dict[int, Table]) -> None:
        self._engine = engine
        self.tables = tables
        """By their numbers. The narrowed ones are added."""
        self._made: dict[object, int] = {}

    def scan(self, scan: ops.Operator, demand: Demand) -> ops.Operator:
        """DataFusion itself skips what it need not read of local Parquet files."""
        table = table_of(scan, self.tables)
        if table is None or table.is_in_place:
            return scan
        pieces = table.pieces
        if table.is_plain:  # DataFusion has applied the conditions on folders
            files = {table.file(it.path).source for it in scans.files_of(scan)}
            pieces = [it for it in pieces if it[0].source in files]
        columns = demand.columns
        known = [(table.ranges(split, piece, columns), split.constants) for split, piece in pieces]
        kept, is_exact = possible(self._engine, table, demand, known)
        pieces = list(compress(pieces, kept))
        if demand.rows is not None and is_exact and table.spec.reading.where is None:
            before = accumulate((piece.rows or 0 for _, piece in pieces), initial=0)
            pieces = [it for it, rows in zip(pieces, before, strict=False) if rows < demand.rows]
        if len(pieces) == len(table.pieces):
            return scan
        key = table.number, tuple((split.source, piece.index) for split, piece in pieces)
        if key not in self._made:
            narrowed = table.with_pieces(pieces)
            self.tables[narrowed.number], self._made[key] = narrowed, narrowed.number
        return replace(scan, table=self._made[key])
