"""Splits record batches by the range that their key falls into."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal, Self, TypeAlias, cast

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.model import NodeId
from laminar.partition.batch_split import split_by_node
from laminar.partition.gather import Positions, dictionary_values, gather, valid_rows, value_type
from laminar.partition.gather import ranges as concatenated_ranges
from laminar.partition.key_prefixes import key_prefixes
from laminar.partition.partitioner import Parts, checked_nodes, column_index, key_names

Order: TypeAlias = Literal["ascending", "descending"]
NullOrder: TypeAlias = Literal["at_start", "at_end"]
Nulls: TypeAlias = NullOrder | Mapping[str, NullOrder] | Mapping[int, NullOrder]

_ORDERS: Final = ("ascending", "descending")
_PLACES: Final = ("at_start", "at_end")


@checks_arguments()
class RangePartitioner:
    """Sends rows to nodes by ranges of their key: node *i* has keys below those of node *i* + 1.

    ``by`` names the key columns, most significant first, or maps each to ``"ascending"``
    (the default) or ``"descending"``. ``boundaries`` holds one row fewer than there are
    ``nodes``, in that order and with the key columns: row *i* is the first key of node
    *i* + 1. Rows with equal keys go to the same node, even if boundaries are equal.

    Nulls come last, or first with ``nulls="at_start"``, also in descending order. ``nulls`` can
    also map columns to either. As in SQL engines, NaN is the largest number. Those disagree on
    whether −0.0 equals 0.0, so rows that tie up to a float zero stay together.

    Raises :class:`~laminar.errors.ConfigError` for invalid or conflicting arguments, and
    :class:`~laminar.errors.UnsupportedKeyError` for keys that have no order.
    """

    def __init__(
        self,
        by: Sequence[str] | Mapping[str, Order],
        nodes: Sequence[str],
        boundaries: pa.RecordBatch | pa.Table,
        *,
        nulls: Nulls = "at_end",
    ) -> None:
        self.by = _orders(by)
        self.nodes: tuple[NodeId, ...] = checked_nodes(nodes)
        self.nulls = nulls
        self._null_orders = null_orders(nulls, list(self.by))
        self._bounds = _key_columns(boundaries, self.by)
        self.boundaries = pa.table(dict(zip(self.by, self._bounds, strict=True)))
        if boundaries.num_rows != len(self.nodes) - 1:
            raise ConfigError(
                f"{len(self.nodes)} nodes need {len(self.nodes) - 1} boundaries, "
                f"got {boundaries.num_rows}"
            )
        places = self._places([column.slice(0, 0) for column in self._bounds])[0]
        if (places[1:] < places[:-1]).any():
            raise ConfigError("the boundaries are not in the order of the key")
        self._bound_prefixes = self._prefixes(self._bounds[0])

    @classmethod
    @checks_arguments()
    def from_sample(
        cls,
        batches: Iterable[pa.RecordBatch | pa.Table],
        by: Sequence[str] | Mapping[str, Order],
        nodes: Sequence[str],
        *,
        nulls: Nulls = "at_end",
    ) -> Self:
        """Compute boundaries that divide a sample into ranges of about equal size.

        All rows of a hot key still go to one node, and the remaining rows
        are divided among the others as evenly as the sample allows. Every node of an exchange
        must use the same boundaries: compute them once and distribute :attr:`boundaries`.
        Those of an empty sample are valid, but divide nothing.
        """
        orders = _orders(by)
        tables = [_key_table(batch, orders) for batch in batches]
        if not sum(table.num_rows for table in tables):
            unknown = pa.table(dict.fromkeys(orders, pa.nulls(max(0, len(nodes) - 1))))
            return cls(orders, nodes, unknown, nulls=nulls)
        sample = pa.concat_tables(tables, promote_options="default").combine_chunks()
        columns = [_one_array(column) for column in sample.columns]
        places = _row_ranks(columns, orders.values(), null_orders(nulls, list(orders)))
        sorted_rows = np.argsort(places, kind="stable")
        firsts = _first_rows(places[sorted_rows], len(nodes))
        return cls(orders, nodes, sample.take(sorted_rows[firsts]), nulls=nulls)

    def check(self, schema: pa.Schema) -> None:
        """Raise :class:`UnsupportedKeyError` unless batches of ``schema`` can be split."""
        for bound, name in zip(self._bounds, self.by, strict=True):
            kind = _comparable_type(schema.field(column_index(schema, name)).type, name)
            if kind != bound.type and pa.null() not in (kind, bound.type):
                raise UnsupportedKeyError(
                    f"key column {name!r} is {kind}, but its boundaries are {bound.type}: "
                    "cast one of them"
                )

    def split(self, batch: pa.RecordBatch) -> Parts:
        """See :class:`~laminar.partition.partitioner.Partitioner`.

        Raises :class:`UnsupportedKeyError` like :meth:`check`.
        """
        indices = self.indices(batch)
        return split_by_node(batch, indices, len(self.nodes)) if batch.num_rows else []

    def indices(self, batch: pa.RecordBatch) -> npt.NDArray[np.intp]:
        """The index of each row's range. Raises :class:`UnsupportedKeyError` like :meth:`check`."""
        self.check(batch.schema)
        if batch.num_rows == 0:
            return np.empty(0, np.intp)
        columns = _key_columns(batch, self.by)
        bounds, prefixes = self._bound_prefixes, self._prefixes(columns[0])
        if bounds is None or prefixes is None:
            return np.searchsorted(*self._places(columns), side="right")
        indices = np.searchsorted(bounds, prefixes, side="right")
        tied = np.flatnonzero(bounds[indices - 1] == prefixes)
        if len(tied):
            # Only the boundaries with the prefix of a tied row need to be compared in full.
            stops = np.flatnonzero(np.bincount(indices[tied]))
            starts = np.searchsorted(bounds, bounds[stops - 1])
            rivals = concatenated_ranges(starts, stops - starts)
            ranks = self._places([gather(column, tied) for column in columns], rivals)
            passed = np.searchsorted(*ranks, side="right")
            indices[tied] -= np.searchsorted(rivals, indices[tied]) - passed
        return indices

    def _prefixes(self, first_key: pa.Array[Any]) -> npt.NDArray[np.uint64] | None:
        descending = next(iter(self.by.values())) == "descending"
        nulls_first = self._null_orders[0] == "at_start"
        return key_prefixes(first_key, descending=descending, nulls_first=nulls_first)

    def _places(
        self, columns: Sequence[pa.Array[Any]], chosen: Positions | None = None
    ) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
        """Order-preserving ranks of the ``chosen`` boundaries, by default all, and of the rows."""
        bounds = self._bounds if chosen is None else [gather(key, chosen) for key in self._bounds]
        keys = list(map(_concatenated, bounds, columns))
        places = _row_ranks(keys, self.by.values(), self._null_orders)
        count = len(bounds[0])
        return places[:count], places[count:]


@checks_arguments()
def range_boundaries(
    sample: object,
    by: str | Sequence[str] | Mapping[str, Order],
    partitions: int,
    *,
    nulls: Nulls = "at_end",
) -> pa.Table:
    """The ``boundaries`` for :meth:`laminar.Node.shuffle` that divide ``sample`` evenly.

    ``sample`` is any Arrow data. See :meth:`RangePartitioner.from_sample`.
    """
    key = [by] if isinstance(by, str) else by
    rows = pa.table(cast("Any", sample))
    ranges = RangePartitioner.from_sample([rows], key, range_names(partitions), nulls=nulls)
    return ranges.boundaries


def range_names(count: int) -> list[str]:
    """Stand-ins for the nodes of a partitioner whose ranges are not nodes."""
    return [str(number) for number in range(count)]


def null_orders(nulls: Nulls, columns: Sequence[Any]) -> list[NullOrder]:
    """Where each of ``columns`` has its nulls. Raises :class:`ConfigError`."""
    given: dict[Any, Any] = (
        dict(nulls) if isinstance(nulls, Mapping) else dict.fromkeys(columns, nulls)
    )
    for column, place in given.items():
        if column not in columns:
            raise ConfigError(f"nulls names {column!r}, which is not in by: correct or remove it")
        if place not in _PLACES:
            raise ConfigError(f"nulls must be 'at_start' or 'at_end', got {place!r}")
    return [given.get(column, "at_end") for column in columns]


def _first_rows(places: npt.NDArray[np.int64], nodes: int) -> list[int]:
    """The start index in the sorted ``places`` of each node but the first."""
    starts = np.flatnonzero(np.diff(places, prepend=places[0] - 1))  # of each distinct key
    firsts: list[int] = []
    begin = 0
    for left in range(nodes, 1, -1):
        wanted = begin + (len(places) - begin) / left
        near = int(np.searchsorted(starts, math.ceil(wanted)))  # a float would cast all starts
        candidates = [int(start) for start in starts[max(0, near - 1) : near + 1] if start > begin]
        if candidates:
            begin = min(candidates, key=lambda start: abs(start - wanted))
        firsts.append(begin if candidates else len(places) - 1)
    return sorted(firsts)


def _concatenated(bound: Any, column: Any) -> Any:
    """Either may have the null type."""
    kind = column.type if pat.is_null(bound.type) else bound.type
    return pa.concat_arrays([bound.cast(kind), column.cast(kind)])


def _row_ranks(
    columns: Sequence[Any], orders: Iterable[Order], nulls: Sequence[NullOrder]
) -> npt.NDArray[np.int64]:
    """One rank for each row, in the lexicographic order of ``columns``."""
    first, *others = map(_ranks, columns, orders, nulls)
    whole, is_after_zero = first, np.zeros(len(first), np.bool_)
    for previous, more in zip(columns, others, strict=False):
        if pat.is_floating(previous.type):
            is_after_zero |= previous.to_numpy(zero_copy_only=False) == 0
        more[is_after_zero] = 0
        # Re-rank densely so that the product does not overflow 64 bits.
        pairs = whole * (int(more.max(initial=0)) + 1) + more
        whole = np.unique(pairs, return_inverse=True)[1].astype(np.int64)
    return whole


def _ranks(column: pa.Array[Any], order: Order, nulls: NullOrder) -> npt.NDArray[np.int64]:
    """Ranks of the values of ``column``; equal values have equal ranks."""
    if pat.is_null(column.type):
        return np.zeros(len(column), np.int64)
    # Arrow keeps NaN beside the nulls, so only its default order has NaN as the largest number.
    ranks, end = pc.rank(column, tiebreaker="dense").to_numpy().astype(np.int64), len(column) + 1
    if order == "descending":
        ranks = end - ranks
    if column.null_count:
        ranks[~valid_rows(column)] = 0 if nulls == "at_start" else end
    return ranks


def _orders(by: Sequence[str] | Mapping[str, Order]) -> dict[str, Order]:
    orders: dict[str, Order] = (
        dict(by) if isinstance(by, Mapping) else dict.fromkeys(key_names(by), "ascending")
    )
    key_names(list(orders))
    for name, order in orders.items():
        if order not in _ORDERS:
            raise ConfigError(f"{name!r} must be 'ascending' or 'descending', got {order!r}")
    return orders


def _key_columns(data: pa.RecordBatch | pa.Table, by: Iterable[str]) -> list[pa.Array[Any]]:
    return [_one_array(column) for column in _key_table(data, by).columns]


def _key_table(data: pa.RecordBatch | pa.Table, by: Iterable[str]) -> pa.Table:
    """The key columns of ``data``, as types that pyarrow compares."""
    columns = {}
    for name in by:
        column: Any = data.column(column_index(data.schema, name))
        columns[name] = _comparable(column, name)
    return pa.table(columns)


def _one_array(column: pa.ChunkedArray[Any]) -> pa.Array[Any]:
    whole: Any = column.combine_chunks()
    return pa.concat_arrays(whole.chunks) if isinstance(whole, pa.ChunkedArray) else whole


def _comparable(column: Any, name: str) -> Any:
    kind: Any = _comparable_type(column.type, name)
    if isinstance(column, pa.ChunkedArray):
        return pa.chunked_array([_comparable(chunk, name) for chunk in column.chunks], kind)
    while isinstance(column.type, pa.BaseExtensionType):
        column = column.storage
    if pat.is_dictionary(column.type):
        return _comparable(dictionary_values(column), name)
    if pat.is_run_end_encoded(column.type):
        ends = column.run_ends.to_numpy()
        runs = np.searchsorted(ends, np.arange(len(column)) + column.offset, side="right")
        return gather(_comparable(column.values, name), runs)
    return column if column.type == kind else column.cast(kind)


def _comparable_type(kind: Any, name: str) -> pa.DataType:
    """The plain type in which keys of type ``kind`` are compared.

    Raises :class:`UnsupportedKeyError` for types whose values have no order.
    """
    if getattr(kind, "ordered", False):
        raise UnsupportedKeyError(
            f"key column {name!r} has ordered categories, which some engines sort by value and "
            "others by position: cast it to its values, or use its codes"
        )
    kind = value_type(kind)
    if pat.is_string(kind) or pat.is_large_string(kind) or pat.is_string_view(kind):
        return pa.large_string()
    if pat.is_binary(kind) or pat.is_large_binary(kind) or pat.is_binary_view(kind):
        return pa.large_binary()
    if pat.is_float16(kind):
        return pa.float32()
    if pat.is_decimal32(kind) or pat.is_decimal64(kind):
        return pa.decimal128(kind.precision, kind.scale)
    if kind.num_fields or pat.is_interval(kind):
        raise UnsupportedKeyError(
            f"key column {name!r}: values of type {kind} have no order; "
            "choose or derive another column"
        )
    ordered: pa.DataType = kind
    return ordered
