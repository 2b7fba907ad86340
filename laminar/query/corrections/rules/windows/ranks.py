"""Computes ranks without ``PARTITION BY`` in consecutive ranges of the sort key.

::

    before: SELECT rank() OVER (ORDER BY x) FROM t
    after:  SELECT 0 AS earlier, rank() OVER (ORDER BY x) AS local FROM t;  -- the table "ranked"
            SELECT earlier + local FROM ranked

That SQL is correct as it stands, with one range. ``distribution.windows`` then divides its first
query among tasks, each of which ranks one range and counts the earlier rows in the first column.

Other functions need the total rows, or the distinct keys of the earlier ranges, and ``OVER ()`` has
no ranges to count. For these, the first column only identifies the range::

            SELECT earlier + local FROM ranked JOIN (
                SELECT range, sum(count(*)) OVER (ORDER BY range) - count(*) AS earlier
                FROM ranked GROUP BY range) USING (range)
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import RUNNING_ROWS, Call, Calls, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Join, Project, Relation, Window

_TO_UNSIGNED: Final = "arrow_cast({0}, 'UInt64')"

_BASE_FUNCTIONS: Final = {
    "row_number": "row_number",
    "ntile": "row_number",
    "rank": "rank",
    "percent_rank": "rank",
    "cume_dist": "rank",
    "dense_rank": "dense_rank",
}
"""For each function, the one from which it follows, given the number of rows."""


@dataclass(frozen=True, eq=False)
class RankedRanges(rel.Stored):
    """A stored window of ranks. They may restart in each range, which the first column numbers."""


@dataclass(frozen=True, eq=False)
class CountedRanges(RankedRanges):
    """Ranked ranges whose number is the count of the rows in the earlier ranges."""


def positions_of(kind: type[RankedRanges], shared: Sequence[Relation]) -> tuple[int, ...]:
    """Return the positions of the shared relations of one kind."""
    return tuple(index for index, rows in enumerate(shared) if isinstance(rows, kind))


def global_ranks(calls: Calls, catalog: Catalog) -> Calls:
    """Return the calls that :func:`append_ranks` can compute.

    Calls with the same order must see ties in the same order, so they move all or none.
    """
    unpartitioned = [(output, call) for output, call in calls if not call.partition]
    kept_orders = {call.order for _, call in unpartitioned if not _is_rank(call, catalog)}
    return tuple(pair for pair in unpartitioned if pair[1].order not in kept_orders)


def _is_rank(call: Call, catalog: Catalog) -> bool:
    if call.name not in _BASE_FUNCTIONS or call.name in catalog.user_functions:
        return False
    if call.condition != ex.TRUE:
        return False
    if call.name != "ntile":
        return not call.args
    if len(call.args) != 1 or not call.args[0].is_constant:
        return False
    tiles = catalog.value_of(call.args[0])
    return type(tiles) is int and 0 < tiles < 2**63  # DataFusion reports other arguments


def append_ranks(rows: Relation, calls: Calls, catalog: Catalog) -> Relation:
    """Append the results of ``calls`` to ``rows``, with one range shuffle for each order."""
    calls_by_order: dict[tuple[Key, ...], Calls] = defaultdict(tuple)
    for output, call in calls:
        order = call.order
        if call.name == "cume_dist":  # the rank in reverse counts the rows after all peers
            order = tuple(map(Key.reversed, order))
        calls_by_order[order] += ((output, call),)
    for order in sorted(calls_by_order, key=len):  # OVER () numbers the rows before they move
        rows = _rank_by(rows, order, calls_by_order[order], catalog)
    return rows


def _rank_by(rows: Relation, order: tuple[Key, ...], calls: Calls, catalog: Catalog) -> Relation:
    names = dict.fromkeys(_BASE_FUNCTIONS[call.name] for _, call in calls)
    local_calls = (Call(name, order=order, frame=RUNNING_ROWS) for name in names)
    window = Window(rows, tuple(map(Call.with_result_column, local_calls)))
    local_ranks = {call.name: column for column, call in window.calls}
    number = Column("range", pa.int64())
    stored_items = ((number, ex.number(0)), *rel.passthrough_items(window.columns))
    items = list(rel.passthrough_items(rows.columns))

    if order and all(call.name in ("row_number", "rank") for _, call in calls):
        for output, call in calls:
            rank = _formula("({0} + {1})", number, ex.signed(local_ranks[call.name]))
            items.append((output, _formula(_TO_UNSIGNED, rank)))
        return Project(CountedRanges(window, stored_items), tuple(items))

    ranked = RankedRanges(window, stored_items)
    offsets = _offsets(ranked, local_ranks.get("dense_rank"))
    offset_number, total_rows, earlier_rows, *earlier_keys = offsets.columns
    for output, call in calls:
        earlier = earlier_keys[0] if call.name == "dense_rank" else earlier_rows
        rank = _formula("({0} + {1})", earlier, ex.signed(local_ranks[_BASE_FUNCTIONS[call.name]]))
        items.append((output, _result(call, rank, total_rows, catalog)))
    joined = Join("inner", offsets, ranked, ex.infix("=", offset_number, number))
    return Project(joined, tuple(items))


def _offsets(ranked: RankedRanges, dense_rank: Column | None) -> Relation:
    """Build a row for each range: its number, the total rows, and the rows of earlier ranges.

    With ``dense_rank``, a last column has the number of distinct keys in earlier ranges.
    """
    number = ranked.columns[0]
    counts = [Call("count").with_result_column()]
    if dense_rank is not None:
        counts.append(Call("max", (ex.signed(dense_rank),)).with_result_column())
    ranges: Aggregate = rel.aggregated(ranked, counts, [number])

    row_count = ranges.call_columns[0]
    sums = [Call("sum", (row_count,), frame="")]
    for count in ranges.call_columns:
        sums.append(Call("sum", (count,), order=(Key(number),), frame=RUNNING_ROWS))
    window = Window(ranges, tuple(map(Call.with_result_column, sums)))
    total_rows, *running = window.call_columns
    earlier = map(partial(_formula, "({0} - {1})"), running, ranges.call_columns)
    return rel.renamed(window, [number, total_rows, *earlier])


def _result(call: Call, rank: Expr, total_rows: Expr, catalog: Catalog) -> Expr:
    """Derive the value of ``call`` from the global ``rank`` that its base function gives."""
    if call.name == "percent_rank":
        return _formula("(CAST({0} - 1 AS DOUBLE) / greatest({1} - 1, 1))", rank, total_rows)
    if call.name == "cume_dist":
        return _formula("(CAST({1} - {0} + 1 AS DOUBLE) / {1})", rank, total_rows)
    if call.name == "ntile":
        # The first ``extra`` tiles have one more row. The first quotient is exact within those
        # tiles and the second after them, and neither is ever too large.
        tiles = ex.number(catalog.value_of(call.args[0]))
        size = _formula("({0} / {1})", total_rows, tiles)
        extra = _formula("({0} % {1})", total_rows, tiles)
        tile = "(1 + greatest(({0} - 1) / ({1} + 1), ({0} - 1 - {2}) / greatest({1}, 1)))"
        rank = _formula(tile, rank, size, extra)
    return _formula(_TO_UNSIGNED, rank)


def _formula(template: str, *counts: Expr) -> Expr:
    """Build arithmetic on row counts, which cannot overflow, so that no rule adds a check."""
    return Expr("FORMULA", template, counts)
