"""Lanes: the credit of an exchange's channels, for steps that are queued without waiting for it.

Invariant: there is no room for a further step while any window is overdrawn, or any channel has
failed. So a window is exceeded by one step at most, and the call after a loss raises it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from math import inf

from laminar.errors import ClosedError, LaminarError
from laminar.model import NodeId
from laminar.shuffle.exchange.loopback import LocalLane
from laminar.shuffle.outbound.broadcast import SharedData
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data, Watermark


class Lanes:
    """The channels to ``nodes``. Nothing is sent to those in ``dismissed``, which may change."""

    def __init__(
        self,
        channel: str,
        sender: ShuffleSender,
        local: LocalLane,
        nodes: Sequence[NodeId],
        dismissed: Container[NodeId],
    ) -> None:
        self._channel, self._sender, self._local = channel, sender, local
        self._nodes, self._dismissed = nodes, dismissed
        self._suspects: set[NodeId] = set()
        """The nodes whose channel was overdrawn or missing when it was last looked at."""
        self._without_control_credit: set[NodeId] = set()

    def _outbound(self, node: NodeId) -> OutboundChannel | None:
        return self._sender._channel(node, self._channel)

    def _free_bytes(self, node: NodeId) -> float:
        """What is left of the window; negative if it is overdrawn, or if the channel is gone."""
        if node == self._local.node:
            return self._local.free_bytes
        if node in self._dismissed:
            return 0
        channel = self._outbound(node)
        if channel is None or not channel.kept:  # without that, its link could expire
            return -inf
        return channel.window.window_bytes - channel.used_bytes

    def _has_control_credit(self, node: NodeId) -> bool:
        if node == self._local.node:
            return self._local.has_control_capacity
        channel = self._outbound(node)
        return channel is None or channel.window.has_control_capacity()

    def suspect(self, node: NodeId) -> None:
        """The channel to ``node`` may have failed."""
        if node in self._nodes:
            self._suspects.add(node)

    @property
    def is_overdrawn(self) -> bool:
        """Whether a window may be overdrawn."""
        return bool(self._suspects)

    def room_bytes(self, wanted_bytes: int) -> int:
        """How much of ``wanted_bytes`` the windows together have room for."""
        if self._suspects:
            self._suspects = {node for node in self._suspects if self._free_bytes(node) < 0}
            if self._suspects:
                return 0
        room = 0
        for node in self._nodes:
            room += int(max(0, self._free_bytes(node)))
            if room >= wanted_bytes:
                return wanted_bytes
        return room

    def has_room_for_watermark(self) -> bool:
        """Whether no channel has run out of control credit through :meth:`push_watermark`."""
        if short := self._without_control_credit:
            short -= {node for node in short if self._has_control_credit(node)}
        return not short

    def is_consumed(self, nodes: Iterable[NodeId]) -> bool:
        """Whether ``nodes`` have consumed all rows that were sent to them."""
        for node in nodes:
            if node == self._local.node:
                if self._local.has_rows:
                    return False
            elif (channel := self._outbound(node)) is not None and channel.used_bytes:
                return False
        return True

    def progress(self, node: NodeId) -> tuple[float, int]:
        """The last queued and the last consumed frame. The rows of a loss are never consumed."""
        link = self._sender._links.get(node)
        if link is not None and link.session.losses.get(self._channel) is not None:
            return inf, 0
        return self._sender.progress(node, self._channel)

    def push(self, node: NodeId, message: Data | SharedData | Watermark) -> None:
        """Queue ``message`` whatever the credit. If the channel has failed, it is lost with it."""
        if node == self._local.node and not isinstance(message, SharedData):
            self._local.push(message)
        elif node not in self._dismissed and (channel := self._outbound(node)) is not None:
            link = self._sender._links[node]
            channel.push(message)  # the window still bounds what is in flight
            link.session.scheduler.add(channel)
            link.wake_writer()
        if self._free_bytes(node) < 0:
            self._suspects.add(node)

    def push_watermark(self, timestamp: int) -> None:
        """Queue a watermark for all nodes, whatever the credit."""
        message = Watermark(timestamp, self._channel)
        for node in self._nodes:
            self.push(node, message)
            if not self._has_control_credit(node):
                self._without_control_credit.add(node)

    async def wait_for_windows(self, nodes: Sequence[NodeId]) -> dict[NodeId, LaminarError]:
        """Wait until no window of ``nodes`` is overdrawn; return the failures by node."""
        failures: dict[NodeId, LaminarError] = {}
        for node in nodes:
            if self._free_bytes(node) >= 0:
                continue
            try:
                if node == self._local.node:
                    await self._local.wait_for_window(self._channel)
                elif (channel := self._outbound(node)) is not None:
                    await self._sender._links[node].wait_for_window(channel)
            except ClosedError as error:
                if self._sender.closed:  # otherwise the node was dismissed, or the exchange closed
                    failures[node] = error
            except LaminarError as error:
                failures[node] = error
        return failures
