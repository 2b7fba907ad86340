"""Send budget: the memory that all channels of a sender retain. Pure.

Invariant: queued frames stay within the budget, and an empty channel always has a small allowance,
so that channels which wait behind a barrier cannot stop the others. Sliced buffers keep their
parents alive: those are counted once each, and beyond their limit a frame is copied instead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.arrow.compaction import roots_of
from laminar.config import ShuffleConfig
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.window import SendBuffer

Parents: TypeAlias = dict[int, int]
"""The sizes of buffers that slices keep alive, by address."""

COPIED_BYTES_MAX: Final = 64 << 10
"""Copying a smaller body is cheaper than counting its parents."""


class SendBudget:
    """Shared by the channels to all peers."""

    def __init__(self, config: ShuffleConfig) -> None:
        memory = NetworkMemory.of(config)
        self.used_bytes = self.parent_bytes = 0
        self.shared_bytes = memory.send_bytes // 2
        """While less is used, any channel may fill its window."""
        self.collected_bytes = 0
        """The rows that wait for the steps of all exchanges."""
        self._floor_bytes = memory.exclusive_bytes
        self._parent_bytes_max = memory.parent_bytes
        self._parents: dict[int, list[int]] = {}
        """By address: the size, and the number of users."""
        self.waiting: dict[ChannelAccount, Callable[[], None]] = {}
        """Wakes the senders that only the budget holds back: their own peer may be silent."""

    @property
    def free_bytes(self) -> int:
        """What is left of :attr:`shared_bytes`; negative if more is used."""
        return self.shared_bytes - self.used_bytes - self.collected_bytes

    def allowance(self, own_bytes: int) -> int:
        """How much a channel that has ``own_bytes`` may have in all.

        Any channel may take what is free of the first half. Each gets only a small part of the next
        quarter, so that many stalled peers leave something for the healthy ones.
        """
        free = self.free_bytes
        return max(own_bytes + free, (free + self.shared_bytes // 2) // 64, self._floor_bytes)

    def charge(self, size: int) -> None:
        """Count ``size`` more bytes, or fewer. Each release wakes a waiter, if there is room."""
        self.used_bytes += size
        if self.waiting and size < 0 and self.free_bytes > 0:
            self.waiting.pop(next(iter(self.waiting)))()

    def pin(self, parents: Parents) -> bool:
        """Count ``parents`` if they fit. Those of one batch always do, which may be a large one."""
        known = self._parents
        added = sum(size for address, size in parents.items() if address not in known)
        if added and known and self.parent_bytes + added > self._parent_bytes_max:
            return False
        self.parent_bytes += added
        for address, size in parents.items():
            known.setdefault(address, [size, 0])[1] += 1
        return True

    def unpin(self, parents: Parents) -> None:
        for address in parents:
            entry = self._parents[address]
            entry[1] -= 1
            if not entry[1]:
                self.parent_bytes -= self._parents.pop(address)[0]


class ChannelAccount:
    """One channel's part of the budget."""

    def __init__(self, budget: SendBudget) -> None:
        self._budget = budget
        self._charged_bytes = self._shared_bytes = 0
        self._frames: deque[tuple[int, Parents, int]] = deque()
        """Sequence number, parents and shared bytes of the frames that have either."""
        self._pending: Parents = {}

    @property
    def allowance(self) -> int:
        """How many bytes the channel may have queued in all."""
        return self._budget.allowance(self._charged_bytes) + self._shared_bytes

    def add(self, size: int) -> None:
        """Count a frame: the fast path of :meth:`settle`."""
        self._charged_bytes += size
        self._budget.used_bytes += size

    def settle(self, queued_bytes: int, consumed: float) -> None:
        """The channel now has ``queued_bytes``, in the frames after ``consumed``."""
        frames = self._frames
        while frames and frames[0][0] <= consumed:
            _, parents, shared = frames.popleft()
            self._budget.unpin(parents)
            self._shared_bytes -= shared
        charged = queued_bytes - self._shared_bytes
        self._budget.charge(charged - self._charged_bytes)
        self._charged_bytes = charged

    def notify(self, wake: Callable[[], None] | None) -> None:
        """Have ``wake`` called once when the budget has more room; ``None`` cancels that."""
        self._budget.waiting.pop(self, None)
        if wake is not None:
            self._budget.waiting[self] = wake

    def share(self, sequence: int, size: int) -> None:
        """Exempt a frame of a broadcast: all of its channels together hold one window."""
        self._frames.append((sequence, {}, size))
        self._shared_bytes += size

    def retain(self, sequence: int, buffers: list[SendBuffer], size: int) -> list[SendBuffer]:
        """The buffers to keep for a frame with slices, whose last ``size`` bytes are its rows."""
        if size <= COPIED_BYTES_MAX or not self._budget.pin(parents := _parents_of(buffers)):
            return detached(buffers, size)
        self._frames.append((sequence, parents, 0))
        return buffers

    def pin_pending(self, batch: pa.RecordBatch) -> bool:
        """Count the parents of a slice that waits to be coalesced, if they fit."""
        parents = roots_of(batch.to_struct_array().buffers())
        if added := {key: size for key, size in parents.items() if key not in self._pending}:
            if not self._budget.pin(added):
                return False
            self._pending |= added
        return True

    def unpin_pending(self) -> None:
        """No slice waits any more."""
        if self._pending:
            self._budget.unpin(self._pending)
            self._pending = {}


def has_slices(buffers: Sequence[SendBuffer]) -> bool:
    """Whether any of ``buffers`` keeps a larger one alive."""
    for buffer in buffers:  # noqa: SIM110 - twice as fast, for every frame
        if type(buffer) is not bytes and buffer.parent is not None:  # type: ignore[union-attr]
            return True
    return False


def detached(buffers: list[SendBuffer], size: int) -> list[SendBuffer]:
    """``buffers`` with a copy of their last ``size`` bytes.

    What precedes the rows is a dictionary, which the frames of all peers share.
    """
    first, before = 0, sum(map(len, buffers)) - size
    while before >= len(buffers[first]):
        before -= len(buffers[first])
        first += 1
    return [*buffers[:first], pa.py_buffer(b"".join(buffers[first:]))]


def _parents_of(buffers: Sequence[SendBuffer]) -> Parents:
    return roots_of(buffer.parent for buffer in buffers if not isinstance(buffer, bytes))
