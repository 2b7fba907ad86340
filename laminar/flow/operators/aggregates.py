"""Running aggregates by key: counts, sums and extremes of each batch, merged into keyed state."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError, InputError
from laminar.partition.partitioner import column_index

if TYPE_CHECKING:
    from laminar.state.keyed_state import KeyedState

Aggregate: TypeAlias = str | tuple[str, str]
"""``"count"`` of rows, or a column and a function: ``("price", "sum")``."""

# pyarrow's stubs know few of its functions.
_compute: Any = pc


SUM_MAX: Final = 2**63
SUM_DIGITS: Final = {128: 38, 256: 76}
"""Of a sum of decimals, by their bits."""


def _plus(one: Any, other: Any) -> Any:
    return _compute.coalesce(_compute.add_checked(one, other), one, other)


_MERGE: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "count": _plus,
    "sum": _plus,
    "min": _compute.min_element_wise,
    "max": _compute.max_element_wise,
}
"""How what was known of a key and what a batch adds become one value."""


@dataclass(frozen=True, slots=True)
class Aggregates:
    """A fold function: aggregates by ``by``. Nulls count for nothing, as in SQL."""

    by: tuple[str, ...]
    columns: tuple[tuple[str, str | None, str], ...]
    """Of each result: its name, the column it is of (None: of whole rows), and the function."""
    partials: bool = False
    """Whether batches are what :meth:`partial` made of others."""

    def __call__(self, state: KeyedState, batch: pa.RecordBatch) -> pa.Table:
        """Take the rows of ``batch``; returns the new values of the keys in it."""
        return self.merge(state, self.partial(batch))

    def merge(self, state: KeyedState, fresh: pa.Table) -> pa.Table:
        """Merge aggregates by key into ``state``; returns the new values of their keys."""
        before = state.get(fresh.select(self.by))
        for name, _, function in self.columns:
            kind = fresh[name].type
            one, other = (values.cast(_merged_as(kind)) for values in (before[name], fresh[name]))
            try:
                merged = _MERGE[function](one, other).cast(kind)
            except pa.ArrowInvalid as error:
                raise InputError(
                    f"{name!r} does not fit {kind} any more: give its column a wider type first"
                ) from error
            fresh = fresh.set_column(fresh.schema.get_field_index(name), name, merged)
        state.put(fresh)
        return fresh

    def partial(self, batch: pa.RecordBatch) -> pa.Table:
        """The aggregates of one batch: a row for each key in it.

        Raises :class:`~laminar.errors.InputError` when a sum does not fit its type, or there is
        no such aggregate of a type.
        """
        columns = self.columns
        if self.partials:  # numbers of rows, and sums, add up
            columns = tuple((n, n, "sum" if f == "count" else f) for n, _, f in columns)
        for name in (*self.by, *filter(None, (column for _, column, _ in columns))):
            column_index(batch.schema, name)
        one_or_more = pc.ScalarAggregateOptions(min_count=1)
        wanted: list[Any] = [
            ([], "count_all")
            if column is None
            else (column, function, None if function == "count" else one_or_more)
            for _, column, function in columns
        ]
        for _, column, function in columns:
            if column is not None and function == "sum":
                _check_sum(batch, self.by, column)
        table = pa.table(batch)
        for name in {column for _, column, function in columns if column and function != "count"}:
            if name not in self.by:
                place = table.schema.get_field_index(name)
                table = table.set_column(place, name, _plain(table[name]))
        try:
            grouped = table.group_by(list(self.by), use_threads=False).aggregate(wanted)
        except pa.ArrowNotImplementedError as error:
            used = {column for _, column, _ in columns if column}
            types = ", ".join(
                f"{field.name} is {field.type}" for field in table.schema if field.name in used
            )
            raise InputError(
                f"cannot aggregate {self.describe()}, where {types}: convert it in a map() before "
                f"({error})"
            ) from None
        return grouped.rename_columns([*self.by, *(name for name, _, _ in columns)])

    def describe(self) -> str:
        """``clicks=count, spent=sum(price)``."""
        each = [(n, f if c is None else f"{f}({c})") for n, c, f in self.columns]
        return ", ".join(f"{name}={what}" for name, what in each)

    def values(self, schema: pa.Schema) -> pa.Schema:
        """The columns of the state beside the key, for batches of ``schema``."""
        nothing = pa.RecordBatch.from_pylist([], schema=schema)
        return pa.schema(list(self.partial(nothing).schema)[len(self.by) :])


def checked(columns: Mapping[str, Aggregate]) -> tuple[tuple[str, str | None, str], ...]:
    """What was asked for. Raises :class:`~laminar.errors.ConfigError` when it is no aggregate."""
    if not columns:
        raise ConfigError('name what to aggregate: aggregate(clicks="count")')
    wanted = []
    for name, aggregate in columns.items():
        column, function = (None, aggregate) if isinstance(aggregate, str) else aggregate
        if function not in _MERGE or (column is None and function != "count"):
            raise ConfigError(
                f'{name}={aggregate!r} is no aggregate: write "count", or (column, function) with '
                f"one of {', '.join(_MERGE)}"
            )
        wanted.append((name, column, function))
    return tuple(wanted)


def _plain(values: Any) -> Any:
    """Text of polars, categories and narrow decimals as Arrow can compute with them."""
    kind = values.type
    if pa.types.is_dictionary(kind):
        return _plain(values.cast(kind.value_type))
    if pa.types.is_string_view(kind):
        return values.cast(pa.large_string())
    if pa.types.is_decimal(kind) and kind.bit_width < 128:
        return values.cast(pa.decimal128(kind.precision, kind.scale))
    return values


def _merged_as(kind: pa.DataType) -> pa.DataType:
    """The type in which Arrow merges two columns of values of type ``kind``."""
    if pa.types.is_decimal(kind):  # a sum has a digit more, and may have 76
        return pa.decimal256(75, kind.scale)
    if pa.types.is_timestamp(kind):  # it knows no time zones there
        return pa.int64()
    return pa.int8() if pa.types.is_boolean(kind) else kind


def _check_sum(batch: pa.RecordBatch, by: Sequence[str], column: str) -> None:
    """Raise when the sum of a group does not fit its type: Arrow does not look."""
    values = _plain(batch[column])
    if pa.types.is_integer(values.type):
        limit, room, wider = SUM_MAX, "64 bits", "a double or a decimal"
    elif pa.types.is_decimal(values.type):
        digits = SUM_DIGITS[values.type.bit_width]
        limit, room, wider = 10 ** (digits - values.type.scale), f"{digits} digits", "a double"
    else:
        return
    extremes = [value for value in _compute.min_max(values).as_py().values() if value is not None]
    if max(map(abs, extremes), default=0) * len(values) < limit:
        return
    doubles = pa.table(batch.select(by)).append_column("#", values.cast(pa.float64(), safe=False))
    sums: Any = doubles.group_by(list(by), use_threads=False).aggregate([("#", "sum")])["#_sum"]
    if _compute.max(_compute.abs(sums)).as_py() >= limit:
        raise InputError(f"a sum of {column!r} does not fit {room}: make the column {wider} first")
