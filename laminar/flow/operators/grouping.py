"""Grouping by key, and the batch helpers that operators share.

Invariant: two rows are in one group exactly when :mod:`laminar.partition.equality` calls their keys
equal. Operators never pass keys to Arrow's ``group_by``, which compares floats by their bits.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import single_batch, size_of
from laminar.arrow.row_sizes import bounded_slices, bounded_spans, bytes_bound, sizes_at
from laminar.arrow.unifying import concat
from laminar.partition.equality import canonical_floats, equal_values
from laminar.partition.gather import array_of, gather, gather_rows, ranges
from laminar.partition.hashing import check_key_type, hash_columns
from laminar.partition.partitioner import column_index
from laminar.state.keyed_state import kept_type, kept_values

Ints: TypeAlias = npt.NDArray[np.int64]
Flags: TypeAlias = npt.NDArray[np.bool_]
_Codes: TypeAlias = tuple[Ints, int]
"""An integer for each row, equal for equal values, and an exclusive upper bound."""

EXPANDED_ROWS_MAX: Final = 1 << 18
"""Rows that :func:`expand` yields at once, unless a single range is longer."""

BATCH_BYTES_MAX: Final = 16 << 20
"""Bounds the batches that a job makes by concatenating or multiplying rows."""

JOINED_ROWS_MAX: Final = 1 << 14

_SPARSITY_MAX: Final = 4
"""Codes index a table directly while it has at most this many entries per row."""

_RUN_LENGTH_MIN: Final = 2
_SAMPLE_ROWS: Final = 1024
_ENCODED_TEXTS_MAX: Final = 32_768

_SORTABLE: Final = 1 << 62
"""A code and a row number fit into one integer while their bounds multiply to at most this."""


class Groups(NamedTuple):
    """The groups of a batch, in no particular order."""

    ids: Ints
    """The group of each row."""
    first: Ints
    """The first row of each group."""

    def keys(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The first row of each group of ``batch``."""
        return batch if self.ids is self.first else gather_rows(batch, self.first)


def group(batch: pa.RecordBatch, by: Sequence[str]) -> Groups:
    """Group the rows of ``batch`` by the columns ``by``."""
    columns = [column(batch, name) for name in by]
    for name, values in zip(by, columns, strict=True):
        check_key_type(values.type, name)
    if not batch.num_rows:
        return Groups(np.zeros(0, np.int64), np.zeros(0, np.int64))
    # Integers are the cheapest to group, and often leave little for the other columns to separate.
    # The last one leads: it is the window, if there is one, and results are emitted in its order.
    columns.reverse()
    parts = [_codes(values) for values in columns if is_integral(values)]
    others = [values for values in columns if not is_integral(values)]
    if parts:
        groups = _groups(*_combined(parts))
        others = [values for values in others if not _is_determined(values, groups)]
        if not others:
            return groups
        parts = [(groups.ids, len(groups.first))]
    hashed = []
    for values in others:
        if _is_cheap_to_encode(values):
            parts.append(_encode(values))
        else:
            hashed.append(values)
    if not hashed:
        return _groups(*_combined(parts))
    return _hashed_groups(hashed, _dense(*_combined(parts)) if parts else None)


def last_rows(batch: pa.RecordBatch, by: Sequence[str]) -> Ints:
    """The last row of each group. Integer keys need no :func:`group`, and are found in order."""
    values, count = column(batch, by[0]), batch.num_rows
    codes, size = _codes(values) if count and len(by) == 1 and is_integral(values) else (None, 0)
    if codes is None or size > _SORTABLE // (2 * count):
        codes = group(batch, by).ids
    bits = count.bit_length()
    packed = codes << bits
    packed |= np.arange(count)
    packed.sort()
    is_last = np.roll(run_starts(packed >> bits), -1)
    rows: Ints = packed[is_last] & (1 << bits) - 1
    return rows


def _groups(codes: Ints, size: int) -> Groups:
    """The groups of integers below ``size``, by the cheapest method for their distribution."""
    count = len(codes)
    if size >= count and (codes[1:] > codes[:-1]).all():  # such as sequence numbers
        rows = np.arange(count)
        return Groups(rows, rows)
    if size > _SPARSITY_MAX * count:
        starts = run_starts(codes)
        if np.count_nonzero(starts) * _RUN_LENGTH_MIN <= count:  # a hot key, or ordered windows
            heads = np.flatnonzero(starts)
            ids, first = _groups(codes.take(heads), size)
            return Groups(repeat_runs(ids, heads, count), heads.take(first))
        if size <= _SORTABLE // count and (count < _SAMPLE_ROWS or _is_varied(codes)):
            return _sorted_groups(codes)
        codes, size = _encode(array_of(codes))
    first = _first_rows(codes, size)
    used = first >= 0
    return Groups(codes if used.all() else (np.cumsum(used) - 1).take(codes), first[used])


def _sorted_groups(codes: Ints) -> Groups:
    """A hash table of many values misses the cache; sorting them with their rows does not."""
    bits = len(codes).bit_length()
    packed = codes << bits
    packed |= np.arange(len(codes))
    packed.sort()
    rows = packed & (1 << bits) - 1
    packed >>= bits
    heads = np.flatnonzero(run_starts(packed))
    packed[rows] = repeat_runs(np.arange(len(heads)), heads, len(rows))
    return Groups(packed, rows.take(heads))


def _hashed_groups(columns: Sequence[Any], leading: _Codes | None) -> Groups:
    """Divide the groups of the ``leading`` codes by a hash of ``columns``, and then exactly."""
    hashes = hash_columns(columns)
    leading_size = leading[1] if leading else 1
    bits = max(1, (_SORTABLE // len(hashes) // leading_size).bit_length() - 1)
    codes = (hashes >> np.uint64(64 - bits)).view(np.int64)
    if leading:
        codes |= leading[0] << bits
    groups = _groups(codes, leading_size << bits)
    while len(collided := _unlike_first(columns, groups)):
        codes = groups.ids * 2
        codes[collided] += 1
        groups = _groups(codes, 2 * len(groups.first))
    return groups


def _unlike_first(columns: Sequence[Any], groups: Groups) -> Ints:
    """The rows whose values differ from those of the first row of their group."""
    if len(groups.first) == len(groups.ids):
        return groups.ids[:0]
    firsts = groups.first.take(groups.ids)
    rest = np.flatnonzero(firsts != np.arange(len(firsts)))
    firsts = firsts.take(rest)
    equal = [equal_values(gather(values, rest), gather(values, firsts)) for values in columns]
    rows: Ints = rest[~np.logical_and.reduce(equal)]
    return rows


def _is_determined(values: Any, groups: Groups) -> bool:
    """Whether ``values`` are equal within each group; it is checked only if few rows repeat."""
    return 2 * len(groups.first) > len(groups.ids) and not len(_unlike_first([values], groups))


def _is_cheap_to_encode(values: Any) -> bool:
    """Arrow's hash table misses the cache for many distinct texts, and compares floats by bits."""
    if not (pat.is_string(values.type) or pat.is_large_string(values.type)):
        return bool(pat.is_integer(values.type))
    if len(values) <= _ENCODED_TEXTS_MAX:
        return True
    # A regular stride would miss the repeats of sorted or periodic keys.
    rows = np.random.default_rng(0).choice(len(values), _SAMPLE_ROWS, replace=False)
    sample = gather(values, rows)
    return 10 * len(sample.unique()) < 9 * len(sample)


def _codes(values: Any) -> _Codes:
    """The codes of an integral column."""
    numbers = integers(values)
    low, high = int(numbers.min()), int(numbers.max())
    return (numbers - low, high - low + 1) if high - low < _SORTABLE else _encode(values)


def _combined(parts: Sequence[_Codes]) -> _Codes:
    """The codes of several columns together; the first column is the most significant."""
    codes, size = parts[0]
    for more, more_size in parts[1:]:
        if size * more_size > _SORTABLE // len(codes):
            codes, size = _dense(codes, size)
        is_wide = size * more_size > _SORTABLE // len(codes)
        addend, factor = _dense(more, more_size) if is_wide else (more, more_size)
        codes, size = codes * factor, size * factor
        codes += addend
    return codes, size


def _dense(codes: Ints, size: int) -> _Codes:
    """Equivalent codes whose bound is small enough to index a table."""
    if size <= _SPARSITY_MAX * len(codes):
        return codes, size
    ids, first = _groups(codes, size)
    return ids, len(first)


def _is_varied(codes: Ints) -> bool:
    sample = np.sort(codes[:: max(1, len(codes) // _SAMPLE_ROWS)])
    distinct = int(np.count_nonzero(run_starts(sample)))
    return 4 * distinct > len(sample)


def _encode(values: Any) -> _Codes:
    encoded = values.dictionary_encode(null_encoding="encode")
    return integers(encoded.indices), len(encoded.dictionary)


def _first_rows(codes: Ints, size: int) -> Ints:
    first = np.full(size, len(codes), np.int64)
    np.minimum.at(first, codes, np.arange(len(codes)))
    first[first == len(codes)] = -1
    return first


def canonical_keys(batch: pa.RecordBatch, by: Sequence[str]) -> pa.RecordBatch:
    """``batch`` with one bit pattern for zero and one for NaN in its float key columns.

    User functions and sinks may compare keys by their bits or their text.
    """
    for name in by:
        values = column(batch, name)
        if pat.is_floating(kept_type(values.type)):
            batch = with_column(batch, name, canonical_floats(kept_values(values)))
    return batch


def widened(batch: pa.RecordBatch) -> pa.RecordBatch:
    """``batch`` with 64-bit integers, so that state can hold keys whose width differs by file."""
    for index, field in enumerate(batch.schema):
        if pat.is_integer(field.type) and field.type.bit_width < 64:
            batch = batch.set_column(index, field.name, batch.column(index).cast(pa.int64()))
    return batch


def run_starts(values: Ints) -> Flags:
    """Which values differ from their predecessor; the first one does."""
    starts = np.ones(len(values), np.bool_)
    np.not_equal(values[1:], values[:-1], out=starts[1:])
    return starts


def run_heads(starts: Flags) -> Ints:
    """For each row, the index of the row that starts its run."""
    heads: Ints = np.maximum.accumulate(np.where(starts, np.arange(len(starts)), 0))
    return heads


def repeat_runs(values: Ints, heads: Ints, count: int) -> Ints:
    """For each of ``count`` rows, the value of its run. The runs start at ``heads``."""
    return values if len(heads) == count else np.repeat(values, np.diff(heads, append=count))


def expand(starts: Ints, counts: Ints) -> Iterator[tuple[Ints, Ints]]:
    """All numbers in the given ranges, in bounded chunks: the range of each, and the number."""
    owners = np.flatnonzero(counts > 0)
    chunks = np.cumsum(counts[owners]) // EXPANDED_ROWS_MAX
    for part in np.split(owners, np.flatnonzero(run_starts(chunks)))[1:]:
        yield np.repeat(part, counts[part]), ranges(starts[part], counts[part])


def gather_spans(*gathers: tuple[pa.RecordBatch, Ints]) -> Iterable[slice]:
    """Divide rows that will be gathered side by side, each from a batch, into bounded batches."""
    if 0 < sum(bytes_bound(batch, rows) for batch, rows in gathers) <= BATCH_BYTES_MAX:
        return [slice(None)]
    sizes = sizes_at(*gathers[0])
    for batch, rows in gathers[1:]:
        sizes += sizes_at(batch, rows)
    return bounded_spans(sizes, BATCH_BYTES_MAX)


def column(batch: pa.RecordBatch, name: str) -> Any:
    """The column ``name``; the error for a missing one lists the columns."""
    return batch.column(column_index(batch.schema, name))


def is_integral(values: Any) -> bool:
    """Whether :func:`integers` preserves the equality and order of ``values``."""
    kind = values.type
    return not values.null_count and (pat.is_signed_integer(kind) or pat.is_timestamp(kind))


def integers(values: Any, null: int = 0) -> Ints:
    """An Arrow column as ``int64``, with ``null`` in place of nulls."""
    if pat.is_timestamp(values.type) and isinstance(values, pa.Array):
        values = values.view(pa.int64())
    elif values.type != pa.int64():
        values = values.cast(pa.int64())
    numbers: Ints = (values.fill_null(null) if values.null_count else values).to_numpy()
    return numbers


def where(batch: pa.RecordBatch, keep: Flags) -> pa.RecordBatch:
    """The rows for which ``keep`` is true."""
    return batch if keep.all() else gather_rows(batch, np.flatnonzero(keep))


def split_by_flag(batch: pa.RecordBatch, flags: Flags) -> tuple[pa.RecordBatch, pa.RecordBatch]:
    """The flagged rows and the others. If the flagged ones come first, both are slices."""
    count = int(np.count_nonzero(flags))
    if flags[:count].all():
        return batch.slice(0, count), batch.slice(count)
    return where(batch, flags), where(batch, ~flags)


def with_column(batch: pa.RecordBatch, name: str, values: Any) -> pa.RecordBatch:
    """``batch`` with the column ``name`` replaced or appended."""
    index = batch.schema.get_field_index(name)
    return batch.append_column(name, values) if index < 0 else batch.set_column(index, name, values)


def joined(
    batches: Iterable[pa.RecordBatch], rows_max: int = JOINED_ROWS_MAX
) -> Iterator[pa.RecordBatch]:
    """Concatenate adjacent batches of one schema, up to ``rows_max`` and ``BATCH_BYTES_MAX``."""
    waiting: list[pa.RecordBatch] = []
    rows = size = 0
    for batch in filter(len, batches):
        batch_bytes = size_of(batch)
        is_full = rows + len(batch) > rows_max or size + batch_bytes > BATCH_BYTES_MAX
        if waiting and (is_full or batch.schema != waiting[0].schema):
            yield from concatenated(waiting)
            waiting, rows, size = [], 0, 0
        waiting.append(batch)
        rows += len(batch)
        size += batch_bytes
    yield from concatenated(waiting)


def bounded(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """The rows of ``batches``, in slices of at most ``BATCH_BYTES_MAX`` or of a single row."""
    for batch in batches:
        if batch.get_total_buffer_size() <= BATCH_BYTES_MAX:
            yield batch
        else:
            yield from bounded_slices(batch, BATCH_BYTES_MAX)


def concatenated(batches: Sequence[pa.RecordBatch]) -> list[pa.RecordBatch]:
    """One batch, unless the schemas differ or the dictionaries do not fit their indices."""
    if len(batches) > 1 and all(batch.schema == batches[0].schema for batch in batches):
        try:
            return [concat(list(batches))]
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
            return list(batches)
    return list(batches)


def plain(rows: pa.Table | pa.RecordBatch) -> pa.RecordBatch:
    """One batch of nullable, decoded columns: the same schema before and after keyed state."""
    batch = single_batch(rows)
    return pa.record_batch([kept_values(values) for values in batch.columns], batch.schema.names)
