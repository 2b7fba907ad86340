"""Prunes the row groups of scans, before the query runs and while it does."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import compress
from typing import TypeAlias

import pyarrow as pa

from laminar.io.read.file_facts import Piece
from laminar.io.read.plan import Split
from laminar.io.read.where.bounds import Known
from laminar.query.distribution.demands import Demand
from laminar.query.distribution.estimation.model import Estimate
from laminar.query.engine import Engine
from laminar.query.inputs.profiles import estimate_table, has_sampled_types
from laminar.query.inputs.pruning import KeyBounds, key_bounds, prune
from laminar.query.inputs.store import shared_number
from laminar.query.inputs.tables import Table, table_of
from laminar.query.plan import scans
from laminar.query.plan.expressions import columns_in
from laminar.query.plan.operators import Expression, Operator
from laminar.query.worker.key_values import KeyValues

_Pieces: TypeAlias = Sequence[tuple[Split, Piece]]


class RowGroupPruner:
    """Gives each scan a copy of its table with only the row groups that it needs.

    Expressions refer to the columns of a scan's table. A method that prunes returns the same scan
    object if it excludes nothing.
    """

    def __init__(self, open_engine: Callable[[], Engine], tables: dict[int, Table]) -> None:
        self._open_engine = open_engine
        self.tables = tables
        """All tables by number, to which the pruned copies are added."""
        self.shared: dict[int, Estimate] = {}
        """The estimate of each shared query, which the planner adds."""
        self._copy_numbers: dict[object, int] = {}
        """The number of each copy, by original table and kept pieces. Equal scans share a copy."""
        self._key_bounds: dict[tuple[int, Expression], list[KeyBounds]] = {}

    @cached_property
    def engine(self) -> Engine:
        """A session on the driver."""
        return self._open_engine()

    def estimate(self, scan: Operator) -> Estimate:
        """Estimate the rows that a scan reads, with all columns of its table."""
        if (number := shared_number(scan)) is not None:
            return self.shared[number]
        table = table_of(scan, self.tables)
        if table is None:
            return Estimate(0, (), 0)
        return estimate_table(table, scans.scanned_columns(scan))

    def can_filter_rows(self, scan: Operator, names: Collection[str]) -> bool:
        """Whether a Parquet scan can test these columns, and skip the rows that fail."""
        table = table_of(scan, self.tables)
        if table is None or not table.can_skip_rows or self._retains_many_pages(scan, table):
            return False
        return set(table.schema.names).difference(dict(table.files[0].constants)).issuperset(names)

    def has_trusted_indexes(self, scan: Operator) -> bool:
        """Whether the page indexes and Bloom filters of a scan's files are known to be right."""
        table = table_of(scan, self.tables)
        return table is not None and table.has_trusted_indexes

    def _retains_many_pages(self, scan: Operator, table: Table) -> bool:
        """Whether a batch of scattered string views could hold more pages than memory allows."""
        memory = self.engine.memory
        texts = {field.name for field in table.schema if pa.types.is_string(field.type)}
        texts.intersection_update(scans.scanned_columns(scan))
        if not texts or not memory.has_room_for_views:
            return False
        row_bytes = table.plan.layout.row_bytes * table.share_max(list(texts))
        return row_bytes * table.row_group_rows > 2 * memory.row_group_bytes

    def by_demand(self, scan: Operator, demand: Demand) -> Operator:
        """Skip the row groups that the filters and the limit of the query itself exclude."""
        table = table_of(scan, self.tables)
        if table is None:
            return scan
        scan = replace(scan, table=table.number)
        pieces = table.pieces
        if table.is_local_parquet and len(pieces) <= 1:
            return scan  # the test costs more than it is likely to save
        if table.is_plain:  # DataFusion has already applied the conditions on folders
            sources = {table.source_of(file.path) for file in scans.files_of(scan)}
            pieces = [(split, piece) for split, piece in pieces if split.source in sources]
        return self._prune(scan, table, pieces, demand)

    def _prune(self, scan: Operator, table: Table, pieces: _Pieces, demand: Demand) -> Operator:
        pruning = prune(self.engine, table, demand, _statistics(table, pieces, demand.columns))
        pieces = list(compress(pieces, pruning.may_match))
        all_rows_pass = pruning.is_exact and table.spec.reading.where is None
        if demand.rows is not None and all_rows_pass:
            pieces = _first_pieces(pieces, demand.rows)
        return self._with_pieces(scan, table, pieces)

    def by_condition(self, scan: Operator, condition: Expression) -> Operator:
        """Skip the row groups in which no row meets ``condition``."""
        table = self._table_with_final_types(scan)
        return self._prune(scan, table, table.pieces, Demand((condition,))) if table else scan

    def by_values(self, scan: Operator, key: Expression, values: KeyValues) -> Operator:
        """Skip the row groups in which ``key`` has none of ``values``, apart from null."""
        table = self._table_with_final_types(scan)
        if table is None:
            return scan
        may_match = (bounds.may_have(values) for bounds in self._bounds(table, key))
        return self._with_pieces(scan, table, list(compress(table.pieces, may_match)))

    def by_rank(self, scan: Operator, key: Expression, rows: float, *, highest: bool) -> Operator:
        """Keep just the row groups with the lowest or ``highest`` keys that have ``rows`` rows."""
        table = table_of(scan, self.tables)
        if table is None:
            return scan
        extremes = [bounds.high if highest else bounds.low for bounds in self._bounds(table, key)]
        known = [index for index, value in enumerate(extremes) if isinstance(value, int | str)]
        ranked = sorted(known, key=extremes.__getitem__, reverse=highest)
        count = len(_first_pieces([table.pieces[index] for index in ranked], rows))
        pieces = [table.pieces[index] for index in sorted(ranked[:count])]
        return self._with_pieces(scan, table, pieces) if pieces else scan

    def _table_with_final_types(self, scan: Operator) -> Table | None:
        """Return the table of a scan, unless only reading its files confirms their types."""
        table = table_of(scan, self.tables)
        if table is None or has_sampled_types(table, scans.scanned_columns(scan)):
            return None
        return table

    def _bounds(self, table: Table, key: Expression) -> list[KeyBounds]:
        if (table.number, key) not in self._key_bounds:
            statistics = _statistics(table, table.pieces, columns_in(key).names)
            self._key_bounds[table.number, key] = key_bounds(self.engine, table, key, statistics)
        return self._key_bounds[table.number, key]

    def _with_pieces(self, scan: Operator, table: Table, pieces: _Pieces) -> Operator:
        if len(pieces) == len(table.pieces):
            return scan
        piece_ids = tuple((split.source, piece.index) for split, piece in pieces)
        key = ((table.unpruned or table).number, piece_ids)
        if key not in self._copy_numbers:
            pruned_table = table.with_pieces(pieces)
            self.tables[pruned_table.number] = pruned_table
            self._copy_numbers[key] = pruned_table.number
        return replace(scan, table=self._copy_numbers[key])


def _statistics(table: Table, pieces: _Pieces, columns: Collection[str]) -> list[Known]:
    return [(table.statistics(split, piece, columns), split.constants) for split, piece in pieces]


def _first_pieces(pieces: _Pieces, rows: float) -> _Pieces:
    """Return the shortest prefix of ``pieces`` that is known to have ``rows`` rows, or all."""
    known_rows = 0
    for index, (_, piece) in enumerate(pieces):
        if known_rows >= rows:
            return pieces[:index]
        known_rows += piece.rows or 0
    return pieces
