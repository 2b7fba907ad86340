"""Compresses spilled blocks while the disk is slower than the compression."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import pyarrow as pa

from laminar.arrow.compression.codec import Compressed, Level, compress
from laminar.arrow.compression.layout import buffer_widths
from laminar.arrow.compression.rule import CompressionRule

MEASUREMENT_S: Final = 0.25
"""Write time per measurement. The kernel throttles a writer with pauses of up to 0.2 s."""

COMPRESSED_BYTES_MAX: Final = 64 << 20
"""A larger block is not compressed, because that copies it."""


class DiskCompression:
    """Applies the compression rule to one disk, whose capacity is the rate of its writes.

    Not thread-safe.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._rule = CompressionRule()
        self._written_bytes = 0
        self._writing_s = 0.0

    def compress(
        self,
        buffers: list[bytes | pa.Buffer],
        size: int,
        schema: pa.Schema,
        *,
        saves_space: bool = False,
    ) -> Compressed | None:
        """The compressed form of an IPC stream of ``size`` bytes, if that should be written."""
        level = Level.ZSTD if saves_space else self._rule.choose(size, self._clock())
        if not level or size > COMPRESSED_BYTES_MAX:
            return None
        result = compress(buffers, buffer_widths(schema), level)
        self._rule.observe(result)
        return result if result.worthwhile else None

    @contextmanager
    def writing(self, size: int) -> Iterator[None]:
        """Measure a write of ``size`` bytes."""
        began = self._clock()
        yield
        self._written_bytes += size
        self._writing_s += self._clock() - began
        if self._writing_s >= MEASUREMENT_S:
            self._rule.measure(self._written_bytes / self._writing_s)
            self._written_bytes, self._writing_s = 0, 0.0
