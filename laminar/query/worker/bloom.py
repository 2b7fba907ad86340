"""A Bloom filter of the keys of a build side, which drops probe rows before they are shuffled.

Invariant: it keeps every row whose key a shuffle would place with an equal key of the build side,
since it uses the same hash. Each key has all its bits in one word, so a test is one memory access.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of, gather_rows
from laminar.partition.hashing import hash_columns

SCHEMA: Final = pa.schema([("word", pa.uint64())])

KEYS_PER_WORD: Final = 4
"""At most; then about one in a hundred absent keys passes."""

_PATTERN_BITS: Final = 12
_BITS_PER_KEY: Final = 4


def word_count(keys: int) -> int:
    """A power of two."""
    return 1 << (keys // KEYS_PER_WORD).bit_length()


def filter_of(batches: Iterable[pa.RecordBatch], keys: Sequence[int], count: int) -> pa.RecordBatch:
    """The ``count`` words for the keys in these columns, with :data:`SCHEMA`."""
    words = np.zeros(count, np.uint64)
    for batch in batches:
        np.bitwise_or.at(words, *_places(batch, keys, count))
    return pa.RecordBatch.from_arrays([array_of(words)], schema=SCHEMA)


def words_of(batches: Iterable[pa.RecordBatch]) -> Any:
    """The inverse of :func:`filter_of`, however its rows were divided."""
    columns: list[Any] = [batch.column(0) for batch in batches]
    return np.concatenate(
        [np.frombuffer(it.buffers()[1], np.uint64, len(it), 8 * it.offset) for it in columns]
    )


def passing(
    batches: Iterable[pa.RecordBatch], keys: Sequence[int], words: Any
) -> Iterator[pa.RecordBatch]:
    """The rows whose key may be in the filter."""
    for batch in batches:
        places, patterns = _places(batch, keys, len(words))
        rows = np.flatnonzero(words.take(places) & patterns == patterns)
        if len(rows):
            yield batch if len(rows) == len(batch) else gather_rows(batch, rows)


def _places(batch: pa.RecordBatch, keys: Sequence[int], count: int) -> tuple[Any, Any]:
    hashes = hash_columns([batch.column(key) for key in keys]).view(np.int64)
    return (hashes >> _PATTERN_BITS) & (count - 1), _patterns().take(
        hashes & (1 << _PATTERN_BITS) - 1
    )


@cache
def _patterns() -> Any:
    """Words with a few bits set, by a formula that gives the same ones on every machine."""
    mixed = hash_columns([array_of(np.arange(1 << _PATTERN_BITS, dtype=np.int64))])
    shifts = (mixed >> np.uint64(6 * bit) & np.uint64(63) for bit in range(_BITS_PER_KEY))
    return np.bitwise_or.reduce([np.uint64(1) << shift for shift in shifts])
