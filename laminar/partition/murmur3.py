"""Murmur3 (x86, 32 bits; Appleby 2011) over whole columns, with a seed for each row."""

from __future__ import annotations

from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.partition.gather import array_of
from laminar.partition.hashing import raw_values

Words: TypeAlias = npt.NDArray[np.uint32]

_C1: Final = 0xCC9E2D51
_C2: Final = 0x1B873593
_ADDEND: Final = 0xE6546B64
_F1: Final = 0x85EBCA6B
_F2: Final = 0xC2B2AE35
_BLOCK_ROWS: Final = 16_384  # the temporaries of a block stay in the L2 cache


def hash_int(values: npt.NDArray[Any], seeds: Words) -> Words:
    """Hash integers as 4 little-endian bytes."""
    return _finalize(_round(seeds, values.astype(np.uint32)), 4)


def hash_long(values: npt.NDArray[Any], seeds: Words) -> Words:
    """Hash integers as 8 little-endian bytes."""
    halves = np.ascontiguousarray(values, np.int64).view(np.uint32)
    return _finalize(_round(_round(seeds, halves[::2]), halves[1::2]), 8)


def hash_bytes(values: Any, seed: int = 0, prefixes: Words | None = None) -> Words:
    """Hash a ``large_binary`` array, each value after its 4-byte prefix if there is one."""
    import polars  # only programs with such keys pay for the import
    import polars_hash

    series = polars.Series(polars.from_arrow(values))
    if prefixes is not None:
        series = polars.Series(polars.from_arrow(array_of(prefixes).view(pa.binary(4)))) + series
    hashed = series.to_frame("key").select(polars_hash.col("key").nchash.murmur32(seed=seed))
    return raw_values(hashed.to_series().to_arrow(), np.uint32).copy()


def hash_bytes_spark(values: Any, seeds: Words) -> Words:
    """Spark's variant: each byte after the last full block is a sign-extended block of its own.

    Every step of Murmur3 is invertible, so the native standard hash can do the bulk of the work.
    A computed first block takes its state to the row's seed, and undoing its last steps recovers
    the state after the full blocks.
    """
    offsets = np.frombuffer(values.buffers()[1], np.int64, len(values) + 1, 8 * values.offset)
    uniform = bool((seeds == seeds[0]).all())
    hashes = (
        hash_bytes(values, int(seeds[0]))
        if uniform
        else hash_bytes(values, 0, _block_reaching(seeds))
    )
    data = values.buffers()[2] or b""
    if len(data) < 4:
        data = bytes(data).ljust(4)
    words: Words = np.ndarray(len(data) - 3, np.uint32, data, strides=(1,))
    for start in range(0, len(values), _BLOCK_ROWS):
        stop = start + _BLOCK_ROWS
        _redo_tails(hashes[start:stop], offsets[start : stop + 1], words, 0 if uniform else 4)
    return hashes


def _redo_tails(state: Words, offsets: npt.NDArray[np.int64], words: Words, prefix: int) -> None:
    """Turn standard hashes into Spark's, in place. ``words`` has the 4 bytes at each offset."""
    lengths = np.diff(offsets).astype(np.uint32)
    left = lengths & 3
    starts = offsets[1:] - left
    inside = np.minimum(starts, len(words) - 1)
    tails: Any = (words[inside] >> 8 * (starts - inside).astype(np.uint32)) & ((1 << 8 * left) - 1)
    _unfinalize(state, lengths + prefix)
    state ^= _scramble(tails)
    for place in range(int(left.max())):
        block = ((tails << 24 - 8 * place).view(np.int32) >> 24).view(np.uint32)
        state ^= (state ^ _round(state, block)) * (left > place)  # np.where mispredicts branches
    _finalize(state, lengths)


def _rotate(words: Any, bits: int) -> Any:
    """Rotate left, in place."""
    carried = words >> 32 - bits
    words <<= bits
    words |= carried
    return words


def _scramble(block: Words) -> Words:
    words: Words = _rotate(block * _C1, 15)
    words *= _C2
    return words


def _round(state: Words, block: Words) -> Words:
    words = _scramble(block)
    words ^= state
    _rotate(words, 13)
    words *= 5
    words += _ADDEND
    return words


def _block_reaching(state: Words) -> Words:
    """The block for which ``_round(0, block) == state``."""
    scrambled = _rotate((state - _ADDEND) * _inverse(5), 32 - 13)
    block: Words = _rotate(scrambled * _inverse(_C2), 32 - 15) * _inverse(_C1)
    return block


def _finalize(state: Words, length: Any) -> Words:
    state ^= length
    state ^= state >> 16
    state *= _F1
    state ^= state >> 13
    state *= _F2
    state ^= state >> 16
    return state


def _unfinalize(hashes: Words, length: Any) -> Words:
    hashes ^= hashes >> 16
    hashes *= _inverse(_F2)
    hashes ^= (hashes >> 13) ^ (hashes >> 26)
    hashes *= _inverse(_F1)
    hashes ^= hashes >> 16
    hashes ^= length
    return hashes


def _inverse(factor: int) -> int:
    return pow(factor, -1, 2**32)
