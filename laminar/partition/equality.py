"""Row-wise equality of key values, consistent with the hash contract.

As in :mod:`laminar.partition.hashing`, a null equals a null, NaN equals NaN and −0.0 equals 0.0,
also within lists and structs; dictionaries and run ends stand for their values. Both sides have
the same type.
"""

from __future__ import annotations

from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.partition.gather import Positions, decoded, gather, ranges, valid_rows

Flags: TypeAlias = npt.NDArray[np.bool_]


def canonical_floats(values: Any) -> Any:
    """A float array with one bit pattern for zero and one for NaN."""
    numbers = values.to_numpy(zero_copy_only=False).copy()
    numbers[numbers == 0] = 0
    numbers[np.isnan(numbers)] = np.nan
    return pa.array(numbers, mask=~valid_rows(values) if values.null_count else None)


def equal_values(one: pa.Array[Any], other: pa.Array[Any]) -> Flags:
    """Compare ``one`` and ``other`` element-wise: ``bool[n]``."""
    one, other = _plain(one), _plain(other)
    if pat.is_null(one.type):
        return np.ones(len(one), np.bool_)
    if not (one.null_count or other.null_count):
        return _equal(one, other, np.ones(len(one), np.bool_))
    valid, other_valid = valid_rows(one), valid_rows(other)
    both = valid & other_valid
    equal: Flags = valid == other_valid
    equal[both] &= _equal(one, other, both)[both]
    return equal


def _equal(one: Any, other: Any, both: Flags) -> Flags:
    """Compare the rows that are valid in ``both``; the result for other rows is undefined."""
    kind = one.type
    if pat.is_struct(kind):
        equal = np.ones(len(one), np.bool_)
        for index in range(kind.num_fields):
            equal &= equal_values(one.field(index), other.field(index))
        return equal
    if pat.is_floating(kind):
        values, others = (array.to_numpy(zero_copy_only=False) for array in (one, other))
        return (values == others) | (np.isnan(values) & np.isnan(others))  # type: ignore[no-any-return]
    if kind.num_fields:
        return _equal_lists(one, other, both)
    if pat.is_decimal(kind):  # pyarrow cannot compare all scales
        one, other = _as_bytes(one), _as_bytes(other)
    return pc.equal(one, other).fill_null(False).to_numpy(zero_copy_only=False)  # type: ignore[no-any-return]


def _equal_lists(one: Any, other: Any, both: Flags) -> Flags:
    (starts, counts), (other_starts, other_counts) = _items(one), _items(other)
    equal: Flags = both & (counts == other_counts)
    rows = np.flatnonzero(equal)
    counts = counts[rows]
    items = gather(one.values, ranges(starts[rows], counts))
    other_items = gather(other.values, ranges(other_starts[rows], counts))
    equal[np.repeat(rows, counts)[~equal_values(items, other_items)]] = False
    return equal


def _items(array: Any) -> tuple[Positions, Positions]:
    """The start offset in ``array.values`` and the item count of each row."""
    if pat.is_fixed_size_list(array.type):
        size = array.type.list_size
        return (np.arange(len(array)) + array.offset) * size, np.full(len(array), size)
    offsets = array.offsets.to_numpy().astype(np.int64)
    if pat.is_list_view(array.type) or pat.is_large_list_view(array.type):
        return offsets, array.sizes.to_numpy().astype(np.int64)
    return offsets[:-1], np.diff(offsets)


def _as_bytes(array: Any) -> Any:
    """The same memory as binary values of fixed width."""
    kind = pa.binary(array.type.bit_width // 8)
    return pa.Array.from_buffers(kind, len(array), array.buffers(), array.null_count, array.offset)


def _plain(array: Any) -> Any:
    """Decode an extension, dictionary or run-end-encoded array to its plain values."""
    if isinstance(array.type, pa.BaseExtensionType):
        return _plain(array.storage)
    if pat.is_dictionary(array.type):
        return decoded(pa.DictionaryArray.from_arrays(array.indices, _plain(array.dictionary)))
    if pat.is_run_end_encoded(array.type):
        return _plain(decoded(array))
    return array
