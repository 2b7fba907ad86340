"""Running totals of the sizes of buffers, so that no call has to visit every buffer."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from itertools import islice
from threading import Lock
from typing import Final, Generic, TypeVar

Buffer = TypeVar("Buffer", bound=Hashable)

COMPARED_MAX: Final = 16
"""How many buffers of similar size are compared to find the largest."""


class Usage(Generic[Buffer]):
    """The memory and disk space of a set of buffers. Thread-safe."""

    def __init__(self) -> None:
        self.memory_bytes = self.spilled_bytes = 0
        self._lock = Lock()
        self._sizes: dict[Buffer, tuple[int, int]] = {}
        self._by_magnitude: dict[int, OrderedDict[Buffer, None]] = {}
        """The buffers, by the number of bits of their memory."""

    def __len__(self) -> int:
        return len(self._sizes)

    def buffers(self) -> list[Buffer]:
        with self._lock:
            return list(self._sizes)

    def record(self, buffer: Buffer, memory_bytes: int, spilled_bytes: int) -> None:
        """Add ``buffer`` to the set, or update its sizes."""
        with self._lock:
            self._replace(buffer, (memory_bytes, spilled_bytes))

    def remove(self, buffer: Buffer) -> None:
        """Remove a buffer that was closed."""
        with self._lock:
            self._replace(buffer, (0, 0))
            del self._sizes[buffer]

    def largest(self) -> Buffer | None:
        """A buffer with at least half the memory of the largest; ``None`` if none has any."""
        with self._lock:
            if not self._by_magnitude:
                return None
            similar = self._by_magnitude[max(self._by_magnitude)]
            return max(islice(similar, COMPARED_MAX), key=self._sizes.__getitem__)

    def _replace(self, buffer: Buffer, sizes: tuple[int, int]) -> None:
        old_memory, old_spilled = self._sizes.get(buffer, (0, 0))
        memory, spilled = self._sizes[buffer] = sizes
        self.memory_bytes += memory - old_memory
        self.spilled_bytes += spilled - old_spilled
        if old_memory:
            similar = self._by_magnitude[old_memory.bit_length()]
            del similar[buffer]
            if not similar:
                del self._by_magnitude[old_memory.bit_length()]
        if memory:
            self._by_magnitude.setdefault(memory.bit_length(), OrderedDict())[buffer] = None
