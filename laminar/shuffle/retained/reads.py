"""The reads that are in progress on a node, and the memory that they use."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import copy
from weakref import WeakKeyDictionary

import anyio

from laminar.errors import LaminarError
from laminar.shuffle.retained.messages import Drop
from laminar.shuffle.retained.parts import Delivery
from laminar.shuffle.retained.read_plan import ReadPlan


class Read:
    """A read in progress: its plan, its error, and the signal that wakes its consumer."""

    def __init__(
        self, plan: ReadPlan, ready_rows: list[Delivery] | None = None, drop: Drop | None = None
    ) -> None:
        self.plan = plan
        self.drop = drop
        """Set if the requests free their outputs instead of reading them."""
        self.ready_rows = ready_rows or []
        """All rows of the read, if an earlier read has fetched them. The plan then has none."""
        self.failure: LaminarError | None = None
        self.on_progress: Callable[[], object] | None = None
        """A one-shot callback of :meth:`wake`, for a consumer without a task on the event loop."""
        self._progress: anyio.Event | None = None

    @property
    def is_healthy(self) -> bool:
        """Whether the read has neither failed nor found a lost output."""
        return self.failure is None and not self.plan.lost

    def raise_if_failed(self) -> None:
        """Raise a copy of the failure, as a traceback in it would keep the caller's frames."""
        if self.failure is not None:
            raise copy(self.failure)

    def take_ready_rows(self) -> list[Delivery]:
        """Remove and return :attr:`ready_rows`, in any thread."""
        rows, self.ready_rows = self.ready_rows, []
        return rows

    def wake(self) -> None:
        """Notify the consumer that rows may have arrived, or that the read has failed."""
        callback = self.on_progress
        if callback is not None:
            self.on_progress = None
            callback()
        if self._progress is not None:
            self._progress.set()
            self._progress = None

    async def wait(self) -> None:
        """Wait for the next call of :meth:`wake`."""
        if self._progress is None:
            self._progress = anyio.Event()
        await self._progress.wait()

    def fail(self, error: LaminarError) -> None:
        """End the read. The consumer gets the first error at every later call."""
        if self.failure is None:
            self.failure = error
        self.ready_rows = []
        self.plan.release()
        self.wake()


class ActiveReads:
    """The reads that may use memory, for any thread. An abandoned reader's read drops out."""

    def __init__(self) -> None:
        self._reads: WeakKeyDictionary[Read, None] = WeakKeyDictionary()

    def add(self, read: Read) -> None:
        """Count ``read`` until it has yielded its last row."""
        self._reads[read] = None

    def discard(self, read: Read) -> None:
        """Stop counting ``read``."""
        self._reads.pop(read, None)

    def __len__(self) -> int:
        return len(self._reads)

    def __iter__(self) -> Iterator[Read]:
        for reference in self._reads.keyrefs():  # a copy, so other threads may add reads
            if (read := reference()) is not None:
                yield read

    def unfinished(self) -> list[Read]:
        """Return the reads that have yet to get some of their rows."""
        return [read for read in self if not read.plan.done]

    def used_bytes(self) -> int:
        """Return the size of the rows that are requested, or delivered and not yet yielded."""
        used_bytes = 0
        for read in self:
            plan = read.plan
            if plan.done and not plan.delivered_bytes:
                self.discard(read)
            used_bytes += plan.reserved_bytes + plan.delivered_bytes
        return used_bytes
