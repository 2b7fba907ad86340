"""Loopback: messages from a node to itself bypass the network but are still flow-controlled."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

import anyio

from laminar.arrow.codec import size_of
from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, ChannelEndedError, ClosedError
from laminar.model import NodeId
from laminar.shuffle.outbound.waiting import SendStall
from laminar.support.gil import GIL_MONITOR
from laminar.support.watching import Wakeup
from laminar.wire.messages import ChannelMessage, Data, End, Watermark


class LocalInbox(Protocol):
    """The part of an inbox that a lane needs."""

    def put_local(self, lane: LocalLane, message: ChannelMessage, size: int) -> None:
        """Queue ``message``; the consumer takes it with :meth:`LocalLane.take`, of ``size``."""


class LocalLane:
    """A bounded FIFO channel into an inbox of this process.

    As on the wire, data is bounded by ``window_bytes`` and control messages, such as barriers, by
    ``control_frames``, so a barrier never waits for earlier rows to be consumed.
    """

    def __init__(self, node: NodeId, inbox: LocalInbox, config: ShuffleConfig) -> None:
        self.node = node
        self.refusals: dict[str, ChannelClosedError] = {}
        """Peers that closed the channel. If any, a blocked send fails, as it might never resume."""
        self._inbox = inbox
        self._window_bytes = config.window_bytes
        self._control_frames = config.control_frames_max
        self._stall_s = config.stall_warning_s
        self._may_shorten = config.shorten_switch_interval
        self._held_bytes = 0
        self._held_control = 0
        self._waiting = 0
        self._wanted_bytes = 0
        """The size of the last batch that did not fit the window."""
        self._ended = self._closed = False
        self._turn = anyio.Lock()
        self._capacity_freed = Wakeup()

    def offer(self, message: ChannelMessage) -> bool:
        """Queue ``message`` if it fits the window and no other sender is waiting.

        Raises :class:`~laminar.errors.ChannelEndedError` when an ``End`` came before it, and
        :class:`~laminar.errors.ClosedError` when the lane is closed.
        """
        return not self._waiting and self._hand_over(message)

    async def send(self, message: ChannelMessage) -> None:
        """Queue ``message``, waiting for credit in FIFO order.

        Raises as :meth:`offer` does, or the first of :attr:`refusals` if the window is full.
        """
        await self._wait(message.channel, partial(self._hand_over, message))

    def push(self, message: Data | Watermark) -> None:
        """Queue ``message`` whatever the credit."""
        self._put(message, size_of(message.batch) if isinstance(message, Data) else 0)

    @property
    def free_bytes(self) -> int:
        """What is left of the window; negative if :meth:`push` has overdrawn it."""
        return self._window_bytes - self._held_bytes

    @property
    def has_rows(self) -> bool:
        """Whether any rows are not consumed yet."""
        return self._held_bytes > 0

    @property
    def has_control_capacity(self) -> bool:
        """Whether a barrier, a watermark or the end may be queued now."""
        return self._held_control < self._control_frames

    async def wait_for_window(self, channel: str) -> None:
        """Wait until the window is not overdrawn, or the lane closed. Raises as :meth:`send`."""
        self._wanted_bytes = 0
        await self._wait(channel, lambda: self._closed or self.free_bytes >= 0)

    async def _wait(self, channel: str, attempt: Callable[[], bool]) -> None:
        self._waiting += 1
        try:
            async with self._turn:
                stall = SendStall(channel, f"{self.node} (this node)", self._stall_s)
                while not attempt():
                    for refusal in self.refusals.values():
                        raise refusal
                    await stall.wait(self._capacity_freed)
        finally:
            self._waiting -= 1

    def refuse(self, refusal: ChannelClosedError) -> None:
        """Record that a peer has closed the channel."""
        self.refusals[refusal.peer] = refusal
        self._capacity_freed.notify()

    def close(self) -> None:
        """Close the lane: pending and later sends raise an error."""
        self._closed = True
        self._capacity_freed.notify()

    @property
    def is_short(self) -> bool:
        """Whether a sender is waiting and the window is still too full for it."""
        return self._waiting > 0 and (
            (self._held_bytes > 0 and self._held_bytes + self._wanted_bytes > self._window_bytes)
            or self._held_control >= self._control_frames
        )

    def take(self, size: int) -> None:
        """The consumer has taken the oldest message, which is of ``size`` bytes."""
        if size:
            self._held_bytes -= size
        else:
            self._held_control -= 1
        self._capacity_freed.notify()

    def _hand_over(self, message: ChannelMessage) -> bool:
        """Queue ``message`` if there is room."""
        if self._closed:
            raise ClosedError(f"channel {message.channel!r} was closed")
        if self._ended:
            raise ChannelEndedError(
                f"channel {message.channel!r} was ended; nothing can be sent after End"
            )
        size = size_of(message.batch) if isinstance(message, Data) else 0
        if size and self._held_bytes and size > self.free_bytes:
            self._wanted_bytes = size
            return False
        if not (size or self.has_control_capacity):
            return False
        self._put(message, size)
        return True

    def _put(self, message: ChannelMessage, size: int) -> None:
        if size:
            self._held_bytes += size
        else:
            self._held_control += 1
        self._ended = isinstance(message, End)
        self._inbox.put_local(self, message, size)
        GIL_MONITOR.record_transfer(may_shorten=self._may_shorten)
