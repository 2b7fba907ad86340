"""The state of one read: which parts to request, and which rows to deliver. Pure.

The fetcher sends the parts from ``to_request()``. Their sources resolve them in any order and in
any thread, and the consumer gets their rows from ``take()``.

Invariant: rows are delivered in the order of the handles, then of the partitions, then of writing.
A part leaves the read only with all the rows that the handles state.

Copies of an output have the same rows in the same order. To change to one, a read therefore only
plans its parts again, from the position of its next row.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterator, Set
from copy import copy
from itertools import chain
from types import NoneType
from typing import cast

import pyarrow as pa

from laminar.arrow.buffer.segments import Numbers
from laminar.errors import LaminarError
from laminar.shuffle.fetch.call import Holder, Post
from laminar.shuffle.retained.decoder import DECODED_BYTES, RowDecoder, Rows, Undecoded
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.losses import reason_of
from laminar.shuffle.retained.parts import PARTS_AHEAD, Losses, Part, PartSize, split_into_parts


class Read:
    """A read of ``outputs``, whose ``parts`` are about ``prefetch_bytes`` ahead of its consumer.

    One thread at a time drives it. It has ``post`` if that is not the event loop's thread.
    """

    def __init__(
        self,
        outputs: list[ShuffleOutput],
        copies: list[list[ShuffleOutput]],
        wanted: Numbers | None,
        rows: range,
        decoder: RowDecoder,
        prefetch_bytes: int,
        post: Post | None,
    ) -> None:
        self.sources = outputs
        """The outputs from which the rows are fetched."""
        self.outputs = list(chain.from_iterable(copies)) if copies else outputs
        """The outputs among which an error names the lost ones."""
        self.copies = list(map(list.copy, copies)) if copies else copies
        """The handles with the rows of each output, if any has several. The first is in use."""
        self.has_news = bool(self.copies)
        """Whether :meth:`choose_copies` is due."""
        self.leased: Set[Holder] = frozenset()
        """The holders that should wait for this read before they close."""
        self.decoder = decoder
        self.post = post
        self.wake: Callable[[], object] = bool
        """Called in any thread when rows may have arrived, or the read may have failed."""
        self.reserved_bytes = 0
        """The size of the parts that are requested and not yet delivered."""
        self.delivered_bytes = 0
        """The size of the parts of the last delivery, until their rows are yielded."""
        self.taken: list[Rows] = []
        """The last delivery. It stays here until it is decoded, which may be cancelled."""
        self.batches: deque[pa.RecordBatch] = deque()
        """Its rows that are decoded and not yet yielded."""
        self.lost: Losses = {}
        self.failure: LaminarError | None = None
        self.parts: deque[Part] = deque()
        """The parts that are requested and not yet delivered, in the order of delivery."""
        self._prefetch_bytes = prefetch_bytes
        self._size = PartSize(prefetch_bytes // PARTS_AHEAD)
        self._wanted, self._rows = wanted, rows
        self._decoded_rows = 0
        self._lost_copies: Losses = {}
        self._is_damaged = False
        self.later_parts: Iterator[Part] | None = self.remaining_parts()
        """The parts that are not yet planned; ``None`` once their end is known."""

    def remaining_parts(self) -> Iterator[Part]:
        """Plan the rows that are not yet decoded."""
        rows = self._rows[self._decoded_rows :] if self._decoded_rows else self._rows
        return split_into_parts(
            self.sources, self._wanted, rows, self._size, self.decoder.source_of
        )

    def choose_copies(self, doubts: Losses) -> None:
        """Avoid outputs that are lost or in doubt. Set :attr:`lost` if a needed one has no copy."""
        self.has_news = False
        losses = [part.lost for part in self.parts if part.lost]
        for lost in losses:
            self._lost_copies |= lost

        def rank(output: ShuffleOutput) -> list[bool]:
            return [bool(reason_of(output, known)) for known in (self._lost_copies, doubts)]

        for group in self.copies:
            if len(group) > 1:
                group.sort(key=rank)
        if (sources := [group[0] for group in self.copies]) != self.sources:
            for part in self.parts:
                part.read = NoneType  # as a dead reference does, this ends its request
            self.sources, self._is_damaged = sources, False
            self.parts, self.reserved_bytes, self.later_parts = deque(), 0, self.remaining_parts()
        elif losses or self._is_damaged:
            self.lost = self._lost_copies

    def to_request(self, free_bytes: int, budget_bytes: int, *, waits: bool = False) -> list[Part]:
        """Reserve and return the next parts, while the node has ``free_bytes`` of its budget.

        A consumer that ``waits`` gets a part even beyond the budget, or as many small ones as have
        its size. That size halves with each half budget of excess.
        """
        self._size.halvings = max(0, -(2 * free_bytes // max(1, budget_bytes)))
        if waits:
            free_bytes = max(free_bytes, (self._size.usual_bytes >> self._size.halvings) // 2, 1)
        free_bytes = min(free_bytes, max(1, self._prefetch_bytes) - self.reserved_bytes)
        parts: list[Part] = []
        if 2 * free_bytes < self.reserved_bytes:
            return parts  # wait for more room, so that one request can carry many small parts
        while free_bytes > 0 and (later_parts := self.later_parts) is not None:
            if (part := next(later_parts, None)) is None:
                self.later_parts = None
            else:
                free_bytes -= part.size_bytes
                parts.append(part)
        self.add(parts)
        return parts

    def add(self, parts: list[Part]) -> None:
        """Make ``parts`` the next ones of this read. They may already have their answers."""
        reference = weakref.ref(self)
        for part in parts:
            part.read = reference
            self.reserved_bytes += part.size_bytes
            if part.lost or part.error:
                self.notice(part)
        self.parts += parts

    def notice(self, part: Part) -> None:
        """Take note of the answer to ``part``, in any thread."""
        if part.lost and self.copies:
            self.has_news = True
        elif part.lost:
            self.lost = part.lost | self.lost
        if part.error is not None:
            self.fail(part.error)
        self.wake()

    def take(self) -> bool:
        """Deliver the next rows that have arrived, up to about one part. ``False`` if none."""
        rows: list[Rows] = []
        parts, delivered_bytes, decoded_bytes = self.parts, 0, 0
        while parts and delivered_bytes < self._size.usual_bytes and decoded_bytes < DECODED_BYTES:
            part = parts[0]
            if (answer := part.answer) is None or part.lost:
                break
            while answer and decoded_bytes < DECODED_BYTES:
                rows.append(first := answer.pop(0))
                # Local rows do not wait here, because a spill would not free them.
                decoded_bytes += cast("Undecoded", first).size_bytes if part.stored_rows else 0
            if answer:
                break
            part.answer, part.is_requested = None, False
            if part.rows:  # the source has stopped at a limit
                break
            parts.popleft()
            self.reserved_bytes -= part.size_bytes
            delivered_bytes += part.size_bytes
        self.taken, self.delivered_bytes = rows, delivered_bytes
        return bool(rows)

    def add_batches(self, batches: list[pa.RecordBatch], lost: Losses) -> None:
        """Replace the delivery by the result of ``decoder.batches``."""
        self.taken = []
        self.batches += batches
        if self.copies:
            self._decoded_rows += sum(map(len, batches))
            if lost:
                self._lost_copies |= lost
                self._is_damaged = self.has_news = True
        elif lost:
            self.lost = lost | self.lost

    def next_batch(self) -> pa.RecordBatch | None:
        """Remove the next decoded batch, if there is one. Raises the read's failure."""
        batches = self.batches  # first, because a failure replaces them
        self.raise_if_failed()
        if not batches:
            return None
        if len(batches) == 1:
            self.delivered_bytes = 0
        return batches.popleft()

    def fail(self, error: LaminarError) -> None:
        """End the read, in any thread. The consumer gets the first error at every later call."""
        if self.failure is None:
            self.failure = error
        # Not cleared, because the consumer may be using them.
        self.parts, self.later_parts, self.taken, self.batches = deque(), None, [], deque()
        self.wake()

    def raise_if_failed(self) -> None:
        """Raise a copy of the failure, as a traceback in it would keep the caller's frames."""
        if self.failure is not None:
            raise copy(self.failure)
