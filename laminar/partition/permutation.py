"""A keyed permutation of row numbers, which any process can evaluate for any rows. Pure.

The permutation is a stable contract, versioned by ``hash_names.PERMUTATION_VERSION``: whatever
moves a single row is a new version. ``docs/design/partitioning.md`` has its specification.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt

Numbers: TypeAlias = npt.NDArray[Any]

TABULATED_ROWS_MAX: Final = 1 << 16
"""Up to this size the permutation is a table, because a small Feistel network is biased."""

ROUND_PAIRS: Final = 3
STEP_ROWS: Final = 16_384
"""The rows that are permuted at a time, so that the arrays stay in the CPU's cache."""


class Permutation:
    """Gives each of the row numbers below ``rows`` another position below ``rows``. Thread-safe.

    A large permutation is a Feistel network whose round functions are tables of random numbers.
    Their memory grows with the square root of ``rows``.
    """

    def __init__(self, seed: int, rows: int) -> None:
        self._seed = seed
        self._rows = rows
        self._position_type = np.uint32 if rows <= 1 << 32 else np.uint64
        self._table: Numbers | None = None
        if rows <= TABULATED_ROWS_MAX:
            self._table = np.argsort(self._random_numbers("table", rows), kind="stable")
            return
        self._low_bits = (rows - 1).bit_length() // 2
        low_values = 1 << self._low_bits
        self._high_values = -(-rows // low_values)
        self._rounds: list[tuple[Numbers, Numbers]] = []
        for number in range(ROUND_PAIRS):
            addends = self._random_numbers(f"add {number}", low_values) % self._high_values
            masks = self._random_numbers(f"xor {number}", self._high_values) % low_values
            self._rounds.append((addends.astype(np.int64), masks.astype(np.int64)))

    def positions(self, start: int, stop: int) -> Numbers:
        """The positions of the rows from ``start`` up to ``stop``, as unsigned integers."""
        if self._table is not None:
            return self._table[start:stop].astype(self._position_type)
        positions = np.empty(stop - start, self._position_type)
        for first in range(start, stop, STEP_ROWS):
            last = min(stop, first + STEP_ROWS)
            positions[first - start : last - start] = self._permuted(np.arange(first, last))
        return positions

    def _permuted(self, numbers: Numbers) -> Numbers:
        """The network has a few more values than there are rows. Those pass through it again."""
        positions = self._through_network(numbers)
        outside = np.flatnonzero(positions >= self._rows)
        if len(outside):
            positions[outside] = self._permuted(positions[outside])
        return positions

    def _through_network(self, numbers: Numbers) -> Numbers:
        high = numbers >> self._low_bits
        low = numbers & ((1 << self._low_bits) - 1)
        unsigned_high = high.view(np.uint64)
        for addends, masks in self._rounds:
            high += addends.take(low)
            # A modulo without a division: the difference wraps around if the sum is in range.
            np.minimum(unsigned_high, unsigned_high - self._high_values, out=unsigned_high)
            low ^= masks.take(high)
        positions: Numbers = (high << self._low_bits) | low
        return positions

    def _random_numbers(self, purpose: str, count: int) -> Numbers:
        """Numbers of 64 bits. Unlike numpy's generators, SHAKE is the same in every version."""
        key = f"laminar permutation 1 {self._seed} {self._rows} {purpose}"
        return np.frombuffer(hashlib.shake_128(key.encode()).digest(8 * count), "<u8")
