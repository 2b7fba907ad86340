"""Chooses the columns that get a Parquet dictionary, from a sample of their rows. Pure."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

SAMPLE_ROWS: Final = 32_768
"""The maximum number of leading rows sampled to choose the dictionary-encoded columns."""

EARLY_EXIT_ROWS_MIN: Final = 4096

DISTINCT_SHARE_MAX: Final = 1 / 8
"""A column with more distinct values than this share of the sample is written plainly: its
dictionary would overflow, which costs two to four times the time and saves nothing."""

PLACE_BITS_SHARE_MAX: Final = 3 / 4
"""Other integers are delta-encoded (``DELTA_BINARY_PACKED``), which takes half the time. A
dictionary is used only if its indices take at most this share of the bits of a delta."""


def dictionary_columns(rows: pa.Table) -> tuple[str, ...]:
    """The flat columns whose cardinality is low enough for a dictionary to pay off."""
    chosen = []
    for field, column in zip(rows.schema, rows.columns, strict=True):
        if pa.types.is_dictionary(field.type) or _repeats(column):
            chosen.append(field.name)
    return tuple(chosen)


def _repeats(sample: pa.ChunkedArray[Any]) -> bool:
    if pa.types.is_nested(sample.type) or pa.types.is_boolean(sample.type) or not len(sample):
        return False
    if pa.types.is_decimal64(sample.type):
        sample = pa.chunked_array([chunk.view(pa.binary(8)) for chunk in sample.chunks])
    most = int(len(sample) * DISTINCT_SHARE_MAX)
    try:
        # An early exit for high-cardinality columns, unless the call costs more than the rows.
        if len(sample) >= EARLY_EXIT_ROWS_MIN and len(sample[: 2 * most].unique()) > most:
            return False
        distinct = sample.unique()
    except pa.ArrowNotImplementedError:  # a type Arrow cannot compare: extensions, small decimals
        return False
    if len(distinct) > most:
        return False
    return not is_whole(sample.type) or _saves_bits(distinct)


def _saves_bits(distinct: Any) -> bool:
    """Whether dictionary indices for the ``distinct`` integers are clearly smaller than deltas."""
    if pa.types.is_temporal(distinct.type):
        distinct = distinct.cast(pa.int32() if distinct.type.bit_width == 32 else pa.int64())
    least, most = (number.as_py() or 0 for number in pc.min_max(distinct).values())
    difference_bits = (most - least).bit_length() + 1
    return len(distinct).bit_length() <= PLACE_BITS_SHARE_MAX * difference_bits


def is_whole(kind: pa.DataType) -> bool:
    """Whether Parquet stores the values of ``kind`` as integers."""
    is_time = pa.types.is_temporal(kind) and not pa.types.is_interval(kind)
    return pa.types.is_integer(kind) or is_time
