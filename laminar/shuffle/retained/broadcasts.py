"""Lets the tasks of a process share one read of the same rows, and its decoded batches.

Invariant: the rows that are kept or being fetched stay within a limit. Sharing changes no row, so a
read that does not fit is simply not shared. All methods run on the event loop.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AbstractAsyncContextManager
from copy import copy
from dataclasses import dataclass, field
from typing import Final, TypeAlias

import anyio
import pyarrow as pa

from laminar.arrow.codec import Piece, size_of
from laminar.arrow.compaction import roots_of, unpin
from laminar.errors import LaminarError
from laminar.shuffle.retained.read_options import ReadOptions

IDLE_S: Final = 300.0
"""Rows are freed after this time without a read."""

Open: TypeAlias = Callable[
    [ReadOptions], AbstractAsyncContextManager[AsyncIterator[pa.RecordBatch]]
]


@dataclass(slots=True)
class _Broadcast:
    shuffles: set[str]
    size_bytes: int
    ended: anyio.Event = field(default_factory=anyio.Event)
    rows: list[Piece] | None = None
    error: LaminarError | None = None
    idle_s: float = 0.0


class Broadcasts:
    """The shared reads of one fetcher, which together have up to ``bytes_max``."""

    def __init__(self, bytes_max: int, open_reader: Open) -> None:
        self._bytes_max, self._open_reader = bytes_max, open_reader
        self._known: dict[Hashable, _Broadcast] = {}
        """The least recently read comes first."""

    async def rows_of(self, options: ReadOptions) -> list[Piece] | None:
        """Return all rows, or ``None`` if they do not fit. Raises what the shared read raises."""
        key = options.identity()
        if (broadcast := self._known.pop(key, None)) is not None:
            self._known[key], broadcast.idle_s = broadcast, 0.0
            await broadcast.ended.wait()
        else:
            shuffles = {output.name for output in options.outputs}
            self._known[key] = broadcast = _Broadcast(shuffles, options.size_bytes())
            try:
                broadcast.rows = await self._read(broadcast, options)
            except LaminarError as error:
                broadcast.error = copy(error)  # without its traceback, which refers to the rows
            finally:
                broadcast.ended.set()
                if broadcast.rows is None and self._known.get(key) is broadcast:
                    del self._known[key]
        if broadcast.error is not None:
            raise copy(broadcast.error)
        return broadcast.rows

    async def _read(self, broadcast: _Broadcast, options: ReadOptions) -> list[Piece] | None:
        if not self._make_room():
            return None
        rows: list[Piece] = []
        held: dict[int, int] = {}
        size_bytes = 0
        async with self._open_reader(options._replace(is_broadcast=False)) as batches:
            async for batch in batches:
                rows.append(Piece(own := unpin(batch), size_of(own)))
                # A batch keeps its whole block in memory, and a conversion can enlarge it.
                roots = roots_of(buffer for column in own.columns for buffer in column.buffers())
                size_bytes += sum(size for address, size in roots.items() if address not in held)
                held |= roots
                if size_bytes > broadcast.size_bytes:
                    broadcast.size_bytes = size_bytes
                    if not self._make_room():
                        return None
        return rows

    def _make_room(self) -> bool:
        """Free the least recently read rows beyond the limit, if that is enough."""
        complete = {key: it.size_bytes for key, it in self._known.items() if it.ended.is_set()}
        excess_bytes = sum(known.size_bytes for known in self._known.values()) - self._bytes_max
        if excess_bytes > sum(complete.values()):
            return False
        for key, size_bytes in complete.items():
            if excess_bytes > 0:
                del self._known[key]
                excess_bytes -= size_bytes
        return True

    def expire(self, elapsed_s: float) -> None:
        """Advance the clock, and free what has long been unused."""
        for key, broadcast in list(self._known.items()):
            broadcast.idle_s += elapsed_s * broadcast.ended.is_set()
            if broadcast.idle_s >= IDLE_S:
                del self._known[key]

    def drop(self, shuffle: str | None = None) -> None:
        """Free the rows of ``shuffle``, by default of all."""
        known = self._known.items()
        self._known = {key: it for key, it in known if shuffle and shuffle not in it.shuffles}
