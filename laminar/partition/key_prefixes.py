"""Maps sort keys to integers, which place most rows among boundaries without ranking them.

Invariant: a key that sorts before another never has a greater prefix. Equal prefixes say nothing.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow.types as pat

from laminar.partition.gather import valid_rows
from laminar.partition.hashing import raw_values

_WORD_BYTES: Final = 8
_HIGHEST: Final = (1 << 64) - 1
_MASKS: Final = np.array([_HIGHEST ^ (_HIGHEST >> 8 * size) for size in range(9)], np.uint64)
"""By the length of a value: the bytes of a big-endian word that belong to it."""


def key_prefixes(
    column: Any, *, descending: bool, nulls_first: bool
) -> npt.NDArray[np.uint64] | None:
    """The prefix of each value; ``None`` for a type without prefixes, or without values."""
    kind, rows = column.type, len(column)
    if not rows:
        return None
    if pat.is_large_string(kind) or pat.is_large_binary(kind):
        offsets = np.frombuffer(column.buffers()[1], np.int64, rows + 1, 8 * column.offset)
        prefixes = _first_bytes(column.buffers()[2], offsets)
    elif pat.is_fixed_size_binary(kind):
        offsets = (column.offset + np.arange(rows + 1)) * kind.byte_width
        prefixes = _first_bytes(column.buffers()[1], offsets)
    elif pat.is_integer(kind) or (pat.is_temporal(kind) and not pat.is_interval(kind)):
        prefixes = _integers(column)
    else:
        return None
    if descending:
        prefixes = ~prefixes
    if column.null_count:
        prefixes[~valid_rows(column)] = 0 if nulls_first else _HIGHEST
    return prefixes


def _integers(column: Any) -> npt.NDArray[np.uint64]:
    is_unsigned, width = pat.is_unsigned_integer(column.type), column.type.byte_width
    values = raw_values(column, f"u{width}" if is_unsigned else f"i{width}")
    sign_bit = np.uint64(0 if is_unsigned else 1 << 63)
    return values.astype(np.uint64) ^ sign_bit


def _first_bytes(data: Any, offsets: npt.NDArray[np.int64]) -> npt.NDArray[np.uint64]:
    start, size = int(offsets[0]), int(offsets[-1] - offsets[0])
    padded = np.zeros(size + _WORD_BYTES, np.uint8)
    if size:
        padded[:size] = np.frombuffer(data, np.uint8, size, start)
    words: Any = np.ndarray(size + 1, ">u8", padded, strides=(1,))  # one begins at every byte
    lengths = np.minimum(np.diff(offsets), _WORD_BYTES)
    prefixes: npt.NDArray[np.uint64] = words[offsets[:-1] - start] & _MASKS[lengths]
    return prefixes
