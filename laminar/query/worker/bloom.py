"""A Bloom filter of the keys of a build side, which drops probe rows before they are shuffled.

Invariant: the filter keeps every row whose key a shuffle would place with an equal key of the build
side, since both use the same hash.

The filter is an array of 64-bit words. Each key has all its bits in one word, so a test is one
memory access. The hash selects a word as it selects a partition, so each partition has its own
range of words, and the tasks that build the filter need not combine their results.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of, gather_rows
from laminar.partition.hashing import hash_columns, raw_values

SCHEMA: Final = pa.schema([("word", pa.uint64())])

KEYS_PER_WORD: Final = 4
"""The highest load of a filter, at which about one in a hundred absent keys passes."""

_PATTERN_COUNT: Final = 1 << 12
_BITS_PER_KEY: Final = 4


def word_count(keys: int) -> int:
    """The number of words of a filter for this many keys, which is a power of two."""
    return 1 << (keys // KEYS_PER_WORD).bit_length()


def build_filter(
    batches: Iterable[pa.RecordBatch],
    keys: Sequence[int],
    total_words: int,
    own_words: range | None = None,
) -> pa.RecordBatch:
    """Build a filter of the values in the columns ``keys``, as a batch with :data:`SCHEMA`.

    With ``own_words``, the result is only that part of the filter, to which all keys must belong.
    """
    own_words = own_words or range(total_words)
    words = np.zeros(len(own_words), np.uint64)
    for batch in filter(len, batches):
        indices, patterns = _hash_keys(batch, keys, total_words)
        if indices.min() < own_words.start or indices.max() >= own_words.stop:
            raise ValueError("a key of a Bloom filter belongs to another partition")
        indices -= own_words.start
        # Of the keys that share a word, this assignment keeps only the last. `bitwise_or.at` keeps
        # all but is slower, so it gets only the keys that were missed.
        words[indices] |= patterns
        missed = np.flatnonzero((words.take(indices) & patterns) != patterns)
        np.bitwise_or.at(words, indices[missed], patterns[missed])
    return pa.RecordBatch.from_arrays([array_of(words)], schema=SCHEMA)


def read_filter(batches: Iterable[pa.RecordBatch]) -> Any:
    """Join the rows from :func:`build_filter`, in batches of any size, into one NumPy array."""
    return np.concatenate([raw_values(batch.column(0), np.uint64) for batch in batches])


def filter_rows(
    batches: Iterable[pa.RecordBatch], keys: Sequence[int], words: Any
) -> Iterator[pa.RecordBatch]:
    """Yield the rows whose key may be in the filter ``words``."""
    for batch in batches:
        indices, patterns = _hash_keys(batch, keys, len(words))
        rows = np.flatnonzero((words.take(indices) & patterns) == patterns)
        if len(rows):
            yield batch if len(rows) == len(batch) else gather_rows(batch, rows)


def _hash_keys(batch: pa.RecordBatch, keys: Sequence[int], total_words: int) -> tuple[Any, Any]:
    """Return the index of each row's word, and the bits that the row has in that word."""
    hashes = hash_columns([batch.column(key) for key in keys])
    patterns = _bit_patterns().take(hashes.view(np.int64) & (_PATTERN_COUNT - 1))
    # Scale the upper half of the hash to a word, like vnodes_of, which allows fewer values.
    hashes >>= np.uint64(32)
    hashes *= np.uint64(total_words)
    hashes >>= np.uint64(32)
    return hashes.view(np.int64), patterns


@cache
def _bit_patterns() -> Any:
    """Words with a few bits set, by a formula that gives the same ones on every machine."""
    hashes = hash_columns([array_of(np.arange(_PATTERN_COUNT, dtype=np.int64))])
    patterns = np.zeros(_PATTERN_COUNT, np.uint64)
    for bit in range(_BITS_PER_KEY):
        positions = (hashes >> np.uint64(6 * bit)) & np.uint64(63)  # six bits choose one of 64
        patterns |= np.uint64(1) << positions
    return patterns
