"""Aggregate functions as mergeable accumulators.

Rows become partial aggregates (:meth:`Aggregates.partial`), which are merged in any grouping and
turned into results (:meth:`Aggregates.final`). Accumulator columns are stored in checkpoints, so
their names and types are a stored format.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError, InputError
from laminar.flow.operators.grouping import Groups, Ints, column, group, integers, with_column
from laminar.partition.gather import array_of, gather, valid_rows
from laminar.state.keyed_state import kept_values

Aggregate: TypeAlias = str | tuple[str, str]
"""``"count"`` of rows, or a column and a function: ``("price", "sum")``."""

Specification: TypeAlias = tuple[str, str | None, str]
"""The name of a result, its input column (None: whole rows) and its function."""

FUNCTIONS: Final = ("count", "count_distinct", "sum", "mean", "min", "max", "first", "last")
SUM_MAX: Final = 2**63
SUM_DIGITS: Final = {128: 38, 256: 76}
"""The precision of a sum of decimals, by bit width."""

_UNIT_DIGITS: Final = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_RESULT_TYPES: Final[dict[str, Any]] = {
    "count": pa.int64(),
    "count_distinct": pa.int64(),
    "mean": pa.float64(),
}
"""For the functions whose result has the same type whatever the input."""
_ANY_UNIT: Final = -1
_INT64: Final = np.iinfo(np.int64)
_compute: Any = pc  # pyarrow's stubs lack most of its functions


@dataclass(frozen=True, slots=True)
class Aggregates:
    """Aggregates grouped by ``by``. Nulls are ignored, as in SQL."""

    by: tuple[str, ...]
    columns: tuple[Specification, ...]
    time: str | None = None
    """The column that orders rows for ``first`` and ``last``; None for arrival order."""
    distinct_states: tuple[int, ...] = ()
    """The number of each distinct count's state, if that is not its position."""
    needs_time: bool = False
    """Whether a null in ``time`` is an error. In a window, such a row is late instead."""

    @property
    def is_ordered(self) -> bool:
        """Whether a result depends on the order of the rows."""
        return any(function in ("first", "last") for _, _, function in self.columns)

    @property
    def inputs(self) -> set[str]:
        """The columns that the results depend on."""
        sources = {source for _, source, _ in self.columns}
        if self.is_ordered:
            sources.add(self.time)
        return {*self.by, *(name for name in sources if name is not None)}

    @property
    def stored(self) -> list[str]:
        """The names of the accumulator columns."""
        names = []
        for name, _, function in self._accumulators():
            names.append(name)
            if function in ("first", "last"):
                names += [f"{name}#at", f"{name}#unit"]
        return names

    @property
    def distinct(self) -> dict[str, str]:
        """The input column of each distinct count, by result name.

        These cannot be merged. The caller adds a column ``NAME#new`` that is null for every value
        it has seen before.
        """
        return {
            name: source
            for name, source, function in self.columns
            if source is not None and function == "count_distinct"
        }

    def partial(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The accumulators of each key in a batch of input rows.

        Raises :class:`~laminar.errors.InputError` when a sum overflows or a function does not
        support the type of its column.
        """
        if self.needs_time and column(batch, str(self.time)).null_count:
            raise InputError(
                f"first and last order their rows by the timestamps in {self.time!r}, which has a "
                "null: fill or filter such rows before event_time()"
            )
        return self._reduce(batch, partials=False)

    def combine(self, partials: pa.RecordBatch) -> pa.RecordBatch:
        """Merge the accumulators of equal keys."""
        return self._reduce(partials, partials=True)

    def merge(self, earlier: pa.RecordBatch, later: pa.RecordBatch) -> pa.RecordBatch:
        """Merge accumulators row by row; other columns are those of ``later``."""
        for name, _, function in self._accumulators():
            if function in ("first", "last"):
                later = _merge_ordered(name, function, earlier, later)
            else:
                later = with_column(later, name, _merge(name, function, earlier[name], later[name]))
        return later

    def final(self, partials: pa.RecordBatch) -> pa.RecordBatch:
        """The keys and results. An aggregate that was added to the job may have no accumulator."""
        results = [partials[name] for name in self.by]
        for name, _, function in self.columns:
            counts = function in ("count", "count_distinct")
            if name not in partials.schema.names:
                values: Any = pa.nulls(partials.num_rows, _RESULT_TYPES.get(function, pa.null()))
            elif function == "mean":
                values = _compute.divide(partials[name], partials[f"{name}#count"])
            else:
                values = partials[name]
            results.append(values.fill_null(0) if counts and values.null_count else values)
        return pa.record_batch(results, [*self.by, *(name for name, _, _ in self.columns)])

    def having(self, partials: pa.Schema) -> Aggregates:
        """Without the aggregates that were added to the job after ``partials`` were computed."""
        present = tuple(aggregate for aggregate in self.columns if aggregate[0] in partials.names)
        return replace(self, columns=present)

    def _accumulators(self) -> Iterator[Specification]:
        for name, source, function in self.columns:
            if function == "count_distinct":
                yield name, f"{name}#new", "count"
            else:
                yield name, source, function
            if function == "mean":
                yield f"{name}#count", source, "count"

    def _reduce(self, batch: pa.RecordBatch, *, partials: bool) -> pa.RecordBatch:
        groups = group(batch, self.by)
        result = dict(zip(self.by, groups.keys(batch.select(self.by)).columns, strict=True))
        for name, source, function in self._accumulators():
            used = name if partials else source
            values: Any = None if used is None else kept_values(column(batch, used))
            if function in ("first", "last"):
                if partials:
                    ticks, units = _times(batch, name)
                else:
                    ticks, units = _order(batch, self.time, function)
                rows = _pick(values, _comparable(ticks, units), groups, function)
                result[name], result[f"{name}#at"] = gather(values, rows), array_of(ticks[rows])
                result[f"{name}#unit"] = array_of(units[rows].astype(np.int8))
            elif function == "count" and not partials:
                ids = groups.ids if values is None else groups.ids[valid_rows(values)]
                result[name] = array_of(np.bincount(ids, minlength=len(groups.first)))
            else:
                try:
                    result[name] = _reduce(str(used), function, _computable(values), groups)
                except pa.ArrowNotImplementedError as error:
                    raise InputError(
                        f"cannot aggregate {name}={function}({source}), where {source} is "
                        f"{values.type}: convert it in a map() first ({error})"
                    ) from None
        return pa.record_batch(list(result.values()), list(result))


def checked(columns: Mapping[str, Aggregate]) -> tuple[Specification, ...]:
    """Parse the arguments of ``aggregate``. Raises :class:`~laminar.errors.ConfigError`."""
    if not columns:
        raise ConfigError('pass at least one aggregate, such as aggregate(clicks="count")')
    wanted = []
    for name, aggregate in columns.items():
        given: Any = aggregate
        is_pair = isinstance(given, Iterable) and not isinstance(given, str)
        source, function = given if is_pair else (None, given)
        if function not in FUNCTIONS or (source is None and function != "count"):
            raise ConfigError(
                f'{name}={aggregate!r} is not an aggregate: use "count", or (column, function) '
                f"with one of {', '.join(FUNCTIONS)}"
            )
        wanted.append((name, source, function))
    return tuple(wanted)


def _reduce(name: str, function: str, values: Any, groups: Groups) -> Any:
    """The extreme of each group for ``min`` and ``max``, otherwise its sum."""
    if function in ("min", "max"):
        return _arrow_reduce(function, values, groups)
    is_exact = pa.types.is_integer(values.type) or pa.types.is_decimal(values.type)
    if function == "mean" and is_exact:
        values = values.cast(pa.float64(), safe=False)
    _check_sum(name, values, groups)
    if pa.types.is_signed_integer(values.type) and not values.null_count:
        sums = np.zeros(len(groups.first), np.int64)
        np.add.at(sums, groups.ids, integers(values))
        return array_of(sums)
    if pa.types.is_float64(values.type) and not values.null_count:
        totals = np.bincount(groups.ids, values.to_numpy(), len(groups.first))
        return array_of(totals.astype(np.float64, copy=False))  # integers if there are no rows
    total = _arrow_reduce("sum", values, groups)
    return total.cast(pa.float64()) if function == "mean" else total


def _arrow_reduce(function: str, values: Any, groups: Groups) -> Any:
    table: Any = pa.table([array_of(groups.ids), values], ["id", "value"])
    reduced = table.group_by("id", use_threads=False).aggregate([("value", function)])
    rows = np.empty(len(groups.first), np.int64)
    rows[integers(reduced["id"])] = np.arange(len(rows))
    return gather(reduced[f"value_{function}"].combine_chunks(), rows)


def _merge(name: str, function: str, earlier: Any, later: Any) -> Any:
    kind = later.type
    left, right = earlier.cast(_merged_as(kind)), later.cast(_merged_as(kind))
    if function in ("min", "max"):
        return _compute.call_function(f"{function}_element_wise", [left, right]).cast(kind)
    try:
        return _compute.coalesce(_compute.add_checked(left, right), left, right).cast(kind)
    except pa.ArrowInvalid as error:
        raise InputError(
            f"{name!r} overflows {kind}: cast its column to a wider type first"
        ) from error


def _order(batch: pa.RecordBatch, time: str | None, function: str) -> tuple[Ints, Ints]:
    """The ticks and units that order ``first`` or ``last``. A row without a time loses to any."""
    if time is None:
        return np.zeros(batch.num_rows, np.int64), np.full(batch.num_rows, _ANY_UNIT)
    times = column(batch, time)
    digits = _UNIT_DIGITS[times.type.unit] if pa.types.is_timestamp(times.type) else _ANY_UNIT
    ticks = integers(times, _INT64.max if function == "first" else _INT64.min)
    return ticks, np.full(batch.num_rows, digits)


def _times(partials: pa.RecordBatch, name: str) -> tuple[Ints, Ints]:
    """Like :func:`_order`, of an accumulator. Those of flow plan 3 have no unit."""
    ticks, unit = integers(partials[f"{name}#at"]), f"{name}#unit"
    if unit not in partials.schema.names:
        return ticks, np.full(len(ticks), _ANY_UNIT)
    return ticks, integers(partials[unit], _ANY_UNIT)


def _comparable(ticks: Ints, units: Ints) -> Ints:
    """Integers with the order of these times, which may be in different units."""
    finest = units.max(initial=_ANY_UNIT)
    if ((units == finest) | (units == _ANY_UNIT)).all():
        return ticks
    digits = np.where(units == _ANY_UNIT, finest, units)
    digits[(ticks == _INT64.min) | (ticks == _INT64.max)] = 0  # no time
    seconds, fraction = np.divmod(ticks, 10**digits)
    pairs = np.stack([seconds, fraction * 10 ** (9 - digits)], axis=1)
    ranks: Ints = np.unique(pairs, axis=0, return_inverse=True)[1].reshape(-1)
    return ranks


def _pick(values: Any, order: Ints, groups: Groups, function: str) -> Ints:
    """The row with the first or last non-null value of each group; ties go by arrival."""
    best, worst = (np.minimum, _INT64.max) if function == "first" else (np.maximum, _INT64.min)
    rows = np.flatnonzero(valid_rows(values))
    extremes, picked = np.full((2, len(groups.first)), worst)
    best.at(extremes, groups.ids[rows], order[rows])
    rows = rows[order[rows] == extremes[groups.ids[rows]]]
    best.at(picked, groups.ids[rows], rows)
    return np.where(picked == worst, groups.first, picked)


def _merge_ordered(
    name: str, function: str, earlier: pa.RecordBatch, later: pa.RecordBatch
) -> pa.RecordBatch:
    ticks, units = map(np.concatenate, zip(_times(earlier, name), _times(later, name), strict=True))
    before, after = _comparable(ticks, units).reshape(2, -1)
    wins = after < before if function == "first" else after >= before
    wins = ~valid_rows(earlier[name]) | (valid_rows(later[name]) & wins)
    rows = np.arange(len(wins)) + wins * len(wins)
    values = gather(pa.concat_arrays([earlier[name].cast(later[name].type), later[name]]), rows)
    later = with_column(with_column(later, name, values), f"{name}#at", array_of(ticks[rows]))
    return with_column(later, f"{name}#unit", array_of(units[rows].astype(np.int8)))


def _computable(values: Any) -> Any:
    """String views and narrow decimals as types that Arrow has kernels for."""
    kind = values.type
    if pa.types.is_string_view(kind):
        return values.cast(pa.large_string())
    if pa.types.is_decimal(kind) and kind.bit_width < 128:
        return values.cast(pa.decimal128(kind.precision, kind.scale))
    return values


def _merged_as(kind: pa.DataType) -> pa.DataType:
    """The type in which Arrow merges two columns of type ``kind``."""
    if pa.types.is_decimal(kind):  # a sum needs one more digit, and 76 is the maximum
        return pa.decimal256(75, kind.scale)
    if pa.types.is_timestamp(kind):  # the element-wise kernels reject time zones
        return pa.int64()
    return pa.int8() if pa.types.is_boolean(kind) else kind


def _check_sum(name: str, values: Any, groups: Groups) -> None:
    """Raise when the sum of a group overflows, which neither Arrow nor numpy detects."""
    if pa.types.is_integer(values.type):
        limit, capacity, wider = SUM_MAX, "64 bits", "a double or a decimal"
    elif pa.types.is_decimal(values.type):
        digits = SUM_DIGITS[values.type.bit_width]
        limit, capacity, wider = 10 ** (digits - values.type.scale), f"{digits} digits", "a double"
    else:
        return
    extremes = [value for value in _compute.min_max(values).as_py().values() if value is not None]
    if max(map(abs, extremes), default=0) * len(values) < limit:
        return
    sums = _arrow_reduce("sum", values.cast(pa.float64(), safe=False), groups)
    if _compute.max(_compute.abs(sums)).as_py() >= limit:
        raise InputError(
            f"a sum of {name!r} overflows {capacity}: cast the column to {wider} first"
        )
