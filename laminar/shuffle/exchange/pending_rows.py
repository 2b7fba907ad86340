"""Pending rows: the small batches that an exchange has accepted, and holds for its next step.

Invariant: pending rows are a copy, since a caller may reuse the memory of its batch. They have
passed all checks that could fail their call, and they fit both the send budget and the room that
:meth:`PendingRows.open` gave. Any thread may add rows; only the event loop opens and takes.
"""

from __future__ import annotations

from threading import Lock
from typing import NamedTuple, TypeAlias

import pyarrow as pa

from laminar.arrow.collector import Collector
from laminar.arrow.known_schema import KnownSchema
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.unsent_parts import UnsentParts

Call: TypeAlias = UnsentParts | None
"""A running ``send`` of several batches, or ``None`` for all calls that have no further batch.

A failed call returns exactly its own rows, so the rows of a running one form a step of their own.
"""


class Layout(NamedTuple):
    """How the batches of one schema are collected."""

    schema: KnownSchema
    collector: Collector
    batch_bytes_max: int
    """A larger batch is not worth a copy."""


class SmallBatch(NamedTuple):
    """A batch that may be part of a step."""

    rows: pa.RecordBatch
    """Tagged by the splitter."""
    size: int
    layout: Layout


class Step(NamedTuple):
    """All that was pending."""

    batches: dict[Call, list[pa.RecordBatch]]
    watermark: int | None
    """The highest watermark that was sent after any of the rows."""


class PendingRows:
    """Accepts rows and watermarks from :meth:`open` until :meth:`take`."""

    def __init__(self, budget: SendBudget, lock: Lock) -> None:
        self.layout: Layout | None = None
        """That of the accepted batches; ``None`` while none are accepted."""
        self.size_bytes = 0
        self._budget, self._lock = budget, lock
        self._room_bytes = 0
        self._holds_watermarks = False
        self._watermark: int | None = None
        self._collectors: dict[Call, Collector] = {}

    def open(self, layout: Layout, room_bytes: int, *, holds_watermarks: bool) -> None:
        """Accept up to ``room_bytes`` of ``layout``. Does nothing if rows are accepted already."""
        with self._lock:
            if self.layout is None:
                self.layout, self._room_bytes = layout, room_bytes
                self._holds_watermarks = holds_watermarks
                self._collectors = {None: layout.collector}

    def add(self, batch: SmallBatch, call: Call) -> int:
        """Hold a copy of ``batch`` if another one like it would still fit.

        Returns the size of all pending rows with it, or 0 if it is not held.
        """
        rows, size, layout = batch
        if not self._has_room(size):
            return 0
        concatenator = layout.collector.concatenator
        own = concatenator.copy(rows)
        with self._lock:
            if self.layout is not layout or not self._has_room(size):
                return 0
            if call not in self._collectors:
                self._collectors[call] = Collector(concatenator, self._room_bytes)
            self.size_bytes += size
            self._budget.collected_bytes += size
            self._collectors[call].add([own], size)
            layout.collector.count_dictionaries(own)
            return self.size_bytes

    def _has_room(self, size: int) -> bool:
        return self.size_bytes + 2 * size <= self._room_bytes and size <= self._budget.free_bytes

    def add_watermark(self, timestamp: int) -> bool:
        """Hold a valid watermark behind the pending rows, if there are any."""
        if type(timestamp) is not int or not -(2**63) <= timestamp < 2**63:
            return False
        with self._lock:
            if not (self.size_bytes and self._holds_watermarks):
                return False
            if self._watermark is None or timestamp > self._watermark:
                self._watermark = timestamp
        return True

    def end_call(self, call: UnsentParts) -> None:
        """``call`` has no further batch, so its rows can share a step with those of later calls."""
        with self._lock:
            if (own := self._collectors.pop(call, None)) is not None:
                self._collectors[None].add(own.take(), 0)

    def take(self) -> Step:
        """Remove all that is pending, and accept nothing until the next :meth:`open`."""
        with self._lock:
            batches = {call: collector.take() for call, collector in self._collectors.items()}
            step = Step(batches, self._watermark)
            self._budget.collected_bytes -= self.size_bytes
            self.size_bytes = self._room_bytes = 0
            self.layout, self._watermark, self._collectors = None, None, {}
        return step
