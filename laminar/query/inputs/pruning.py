"""Skips the parts of an input, files or row groups, that cannot have rows which a scan needs.

The statistics of all parts form a small table, on which DataFusion evaluates the ``predicates`` for
the scan's conditions. For ``x = 5``::

    part   low(x)   high(x)   may match
    0      1        4         no
    1      3        9         yes
    2      null     null      yes: nothing is known
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import compress
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.errors import QueryError
from laminar.io.read.file_facts import Piece
from laminar.io.read.plan import Split
from laminar.io.read.where.bounds import Known, bounds_of
from laminar.query.distribution.demands import Demand
from laminar.query.engine import Engine
from laminar.query.engine_errors import engine_errors
from laminar.query.inputs.predicates import PredicateBuilder
from laminar.query.inputs.tables import Table, table_of, write_arrow
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN


class Pruning(NamedTuple):
    """The result of testing conditions on the parts of a table."""

    may_match: list[bool]
    """For each part, whether it may have a row that passes."""
    is_exact: bool
    """Whether all rows of the matching parts pass, so that their row counts can satisfy a limit."""


def prune(engine: Engine, table: Table, demand: Demand, parts: Sequence[Known]) -> Pruning:
    """Test the conditions of ``demand`` on the statistics and partition values of ``parts``."""
    columns = demand.columns
    fields = {field.name: field for field in table.schema if field.name in columns}
    if not parts or not columns or len(fields) < len(columns):
        return Pruning([True] * len(parts), is_exact=not demand.conditions)

    scanned_schema = table.scanned_schema(engine)
    types = {}
    constant_columns = []
    statistics = []
    for name, field in fields.items():
        bounds = bounds_of(field, parts)
        types[name] = scanned_schema.field(name).type
        statistics += [bounds.low.cast(types[name]), bounds.high.cast(types[name]), bounds.nulls]
        if bounds.is_constant:
            constant_columns.append(name)

    builder = PredicateBuilder(types, constant_columns)
    is_exact = all(map(builder.is_exact, demand.conditions))
    predicates = map(builder.predicate, demand.conditions)
    known_predicates = [predicate for predicate in predicates if predicate != UNKNOWN]
    may_match = np.ones(len(parts), np.bool_)
    if known_predicates:
        scan = _write_statistics(engine, statistics)
        for predicate in known_predicates:
            try:
                may_match &= _evaluate(engine, scan, predicate)
            except QueryError:  # if a row causes this error too, the query reports it
                is_exact = False
    return Pruning(may_match.tolist(), is_exact)


def _write_statistics(engine: Engine, arrays: list[pa.Array[Any]]) -> ops.Operator:
    """Write the table of statistics to the engine's store, and return a scan of it."""
    names = [str(position) for position in range(len(arrays))]
    batch = pa.record_batch(arrays, names)
    write_arrow(engine.folder / "bounds.arrow", batch.schema, [batch])
    return scans.arrow_scan(engine.encoded_schema(batch.schema), ["bounds.arrow"])


def _evaluate(engine: Engine, scan: ops.Operator, predicate: ops.Expression) -> list[bool]:
    """Return for each row of ``scan`` whether ``predicate`` is true or null."""
    outcomes = []
    with engine_errors("a filter"):
        plan = engine.load(ops.encode(building.project(scan, [("may", predicate)])))
        for batch in engine.execute(plan, 0):
            outcomes += batch[0].to_pylist()
    return [outcome is not False for outcome in outcomes]


class RowGroupPruner:
    """Prunes row groups, by giving each scan a copy of its table with only those that it needs."""

    def __init__(self, engine: Engine, tables: dict[int, Table]) -> None:
        self._engine = engine
        self.tables = tables
        """All tables by number, to which the pruned copies are added."""
        self._copy_numbers: dict[object, int] = {}
        """The number of each copy, by original table and kept pieces. Equal scans share a copy."""

    def scan(self, scan: ops.Operator, demand: Demand) -> ops.Operator:
        """Return ``scan``, pointing to a pruned table if ``demand`` excludes any piece."""
        table = table_of(scan, self.tables)
        # DataFusion itself skips what it need not read of local Parquet files.
        if table is None or table.is_local_parquet:
            return scan
        pieces = self._needed_pieces(scan, table, demand)
        if len(pieces) == len(table.pieces):
            return scan
        piece_ids = tuple((split.source, piece.index) for split, piece in pieces)
        key = (table.number, piece_ids)
        if key not in self._copy_numbers:
            pruned_table = table.with_pieces(pieces)
            self.tables[pruned_table.number] = pruned_table
            self._copy_numbers[key] = pruned_table.number
        return replace(scan, table=self._copy_numbers[key])

    def _needed_pieces(
        self, scan: ops.Operator, table: Table, demand: Demand
    ) -> list[tuple[Split, Piece]]:
        pieces = table.pieces
        if table.is_plain:  # DataFusion has already applied the conditions on folders
            sources = {table.source_of(file.path) for file in scans.files_of(scan)}
            pieces = [(split, piece) for split, piece in pieces if split.source in sources]
        columns = demand.columns
        statistics = []
        for split, piece in pieces:
            statistics.append((table.statistics(split, piece, columns), split.constants))
        pruning = prune(self._engine, table, demand, statistics)
        pieces = list(compress(pieces, pruning.may_match))
        all_rows_pass = pruning.is_exact and table.spec.reading.where is None
        if demand.rows is not None and all_rows_pass:
            return _first_pieces(pieces, demand.rows)
        return pieces


def _first_pieces(pieces: list[tuple[Split, Piece]], rows: int) -> list[tuple[Split, Piece]]:
    """Return the shortest prefix of ``pieces`` that is known to have ``rows`` rows, or all."""
    known_rows = 0
    for index, (_, piece) in enumerate(pieces):
        if known_rows >= rows:
            return pieces[:index]
        known_rows += piece.rows or 0
    return pieces
