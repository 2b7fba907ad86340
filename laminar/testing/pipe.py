"""Bytes in flight between two simulated hosts.

It performs no I/O and never blocks: time and randomness are arguments.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Literal

from laminar.testing.faults import Fault, Faults

Note = Callable[[Fault], None]
"""Called when a fault fired."""


class Path:
    """The one-way path between two hosts, shared by all their connections."""

    def __init__(self) -> None:
        self.cut: Literal["partition", "one_way_partition"] | None = None
        """Why the path is blocked, if it is. Held data arrives after it heals."""
        self.bit = False
        """Whether the current partition has delayed any traffic."""
        self.refuses = False
        """Whether all connection attempts are refused."""
        self.bytes_max: float = inf
        """Larger segments are dropped."""

    def holds_up(self, note: Note) -> bool:
        """Whether the path is blocked. Called when there is traffic for it."""
        if self.cut is not None and not self.bit:
            self.bit = True
            note(self.cut)
        return self.cut is not None


class Pipe:
    """One direction of a connection: the bytes in flight and the unread bytes.

    Both count against one limit, so a stalled reader blocks the writer. Bytes are never reordered.
    An EOF or a reset follows the bytes that were sent before it.
    """

    def __init__(self, path: Path, faults: Faults, rng: random.Random, note: Note) -> None:
        self.sent = 0
        """Total bytes written."""
        self.dead_after: float = inf
        """After this many bytes, all data is dropped silently."""
        self.stalled_at: int | None = None
        """The position of a segment that was too large for the path, and blocks all later ones."""
        self.single = 0
        """Number of bytes delivered one at a time."""
        self.bytes_per_s = inf
        self._path = path
        self._faults = faults
        self._rng = rng
        self._note = note
        self._segments: deque[tuple[float, memoryview]] = deque()
        self._held = 0
        self._last_arrival = 0.0
        self._eof_at = inf
        self._reset_at = inf
        self._gone = False
        self._noted_dead = False

    # -- the writing end -----------------------------------------------------------------

    @property
    def dead(self) -> bool:
        """Whether new writes are dropped silently."""
        return self.sent >= self.dead_after

    @property
    def room(self) -> int:
        """How many bytes can be written now."""
        return max(0, self._faults.buffer_bytes - self._held)

    def push(self, data: memoryview, now: float) -> int:
        """Write at most one segment of ``data``, if it fits; return the number of bytes written."""
        size = min(len(data), self.room, self._faults.segment_bytes)
        if self._gone:
            return size  # the reader is closed
        if self.stalled_at is None and size > self._path.bytes_max:
            self.stalled_at = self.sent
        if self.stalled_at is None and not self.dead:
            size = min(size, max(1, int(min(self.dead_after, 2**62)) - self.sent))
            self._segments.append((self._arrival(size, now), data[:size]))
        elif self.dead and not self._noted_dead:
            self._noted_dead = True
            self._note("half_open")
        self.sent += size
        self._held += size
        return size

    def finish(self, now: float) -> None:
        """End the stream: EOF follows all bytes in flight."""
        if not self.dead:
            self._eof_at = min(self._eof_at, self._arrival(0, now))

    def reset(self, at: float) -> None:
        """Reset the connection for the reader at time ``at``; later bytes are lost."""
        if not self.dead:
            self._reset_at = min(self._reset_at, at)

    def abandon(self) -> None:
        """Close the reading end: drop all buffered and future bytes."""
        self._gone = True
        self._segments.clear()
        self._held = 0

    def _arrival(self, size: int, now: float) -> float:
        if self.bytes_per_s < inf and size:
            self._note("slow_reader")
        on_the_way = self._faults.delay_s + self._rng.random() * self._faults.jitter_s
        start = max(now + on_the_way, self._last_arrival)
        self._last_arrival = start + size / self.bytes_per_s
        return self._last_arrival

    def calm(self) -> None:
        """Cancel the faults that have not taken effect yet."""
        self.bytes_per_s = inf
        if not self.dead:
            self.dead_after = inf

    # -- the reading end -----------------------------------------------------------------

    @property
    def silent(self) -> bool:
        """Whether all traffic is blocked now, including acknowledgements."""
        return self._path.cut is not None or self.dead

    @property
    def unread(self) -> bool:
        """Whether any bytes are buffered or in flight."""
        return bool(self._segments)

    def broken(self, now: float) -> bool:
        """Whether the reset has arrived."""
        return self._reset_at <= now and self._path.cut is None

    def next_event(self) -> float:
        """The arrival time of the next bytes or of EOF, if known."""
        if self._path.cut is not None:
            return inf
        first = self._segments[0][0] if self._segments else self._eof_at
        return min(first, self._reset_at)

    def next_reset(self) -> float:
        """The arrival time of the reset, if known."""
        return self._reset_at if self._path.cut is None else inf

    def pull(self, buffer: memoryview, now: float) -> int | None:
        """Read the bytes that have arrived into ``buffer``; return their number, or 0 at EOF.

        Returns ``None`` if nothing has arrived. A reset is not EOF: see :meth:`broken`.
        """
        if self._path.cut is not None:
            if self._segments:
                self._path.holds_up(self._note)
            return None
        limit = min(now, self._reset_at)
        if not self._segments:
            return 0 if self._eof_at <= limit else None
        if self._segments[0][0] > limit:
            return None
        wanted = len(buffer)
        if self.single and wanted > 1:
            self.single -= 1
            if self._held > 1:
                self._note("byte_by_byte")
            wanted = 1
        return self._take(buffer, wanted, limit)

    def _take(self, buffer: memoryview, wanted: int, limit: float) -> int:
        taken = 0
        segments = self._segments
        while taken < wanted and segments and segments[0][0] <= limit:
            arrival, data = segments[0]
            size = min(wanted - taken, len(data))
            buffer[taken : taken + size] = data[:size]
            taken += size
            if size == len(data):
                segments.popleft()
            else:
                segments[0] = (arrival, data[size:])
        self._held -= taken
        return taken
