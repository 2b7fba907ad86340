"""Receive budget: grants the channels of all peers credit from one pool. Pure.

Invariant: what is granted and not yet consumed stays within the pool, plus a few requests for each
consumer. Those come from its *reserve*, which serves only channels that the consumer would take a
frame from. So inputs that wait behind a barrier, or for another consumer, cannot starve it.
See ``docs/design/network-memory.md``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from laminar.config import ShuffleConfig
from laminar.shuffle.inbound.channel import InboundChannel, Mailbox
from laminar.shuffle.network_memory import NetworkMemory

RESERVE_GRANTS: Final = 4
"""Requests that each consumer may have granted beyond the pool."""


class ReceiveBudget:
    """Shared by the sessions of a receiver. It knows a channel from its first request on."""

    def __init__(self, config: ShuffleConfig) -> None:
        memory = NetworkMemory.of(config)
        self.exclusive_bytes = memory.exclusive_bytes if config.network_budget_bytes else 0
        """What a channel may have in flight without a grant; 0 if it never needs one."""
        self.used_bytes = 0
        self.pool_bytes = memory.receive_bytes * 3 // 4
        self._charged: dict[InboundChannel, int] = {}
        self._waiting: dict[InboundChannel, None] = {}
        """Channels whose request is not granted yet, oldest first."""
        self._reserves: dict[InboundChannel, tuple[Mailbox, int]] = {}
        """Channels with a grant from a reserve: whose it is, and the tick at which it was given."""
        self._ticks = 0

    @property
    def waiting(self) -> Collection[InboundChannel]:
        """The channels whose request is not granted yet."""
        return self._waiting.keys()

    def request(self, channel: InboundChannel, position: int) -> None:
        """The peer has frames up to ``position``, in bytes of ``channel``, ready to send."""
        self._charged.setdefault(channel, 0)
        channel.requested = position
        if position > channel.granted:
            self._waiting[channel] = None
        self.update(channel)

    def update(self, channel: InboundChannel) -> None:
        """Account for what ``channel`` has consumed or lost, and grant what that frees."""
        if channel not in self._charged:
            return
        mailbox, expects_data = channel.mailbox, channel.expects_data
        if not expects_data:
            channel.requested = channel.granted = 0
        if channel.requested <= max(channel.granted, channel.bytes):
            self._waiting.pop(channel, None)
        if not self._charge(channel):
            mailbox, _ = self._reserves.pop(channel, (mailbox, 0))
            if not expects_data:
                del self._charged[channel]
        while self._waiting and self._fits(first := next(iter(self._waiting))):
            self._grant(first, first.requested)
        if not self._waiting and expects_data:
            self._grant_ahead(channel)
        if mailbox is not None:
            self.serve(mailbox)

    def serve(self, mailbox: Mailbox) -> None:
        """Grant from the reserve of ``mailbox``, whose consumer may want other peers by now."""
        if not self._waiting:
            return
        free = RESERVE_GRANTS - sum(owner is mailbox for owner, _ in self._reserves.values())
        for channel in list(self._waiting) if free > 0 else ():
            # An unconsumed frame could be a barrier, behind which the next ones would wait.
            is_next = channel.mailbox is mailbox and not channel.window.held
            if is_next and mailbox.wants(channel.session.peer):
                self._reserves[channel] = mailbox, self._ticks
                self._grant(channel, channel.requested)
                if not (free := free - 1):
                    break

    def tick(self, queued: Callable[[], Collection[InboundChannel]]) -> None:
        """Call periodically. ``queued`` returns the channels that have frames in any inbox."""
        self._ticks += 1
        for channel, (mailbox, given) in list(self._reserves.items()):
            if mailbox.idle and given + 1 < self._ticks:  # its sender has stalled
                del self._reserves[channel]
        for mailbox in dict.fromkeys(filter(None, (waiter.mailbox for waiter in self._waiting))):
            self.serve(mailbox)
        if orphans := [channel for channel in self._charged if channel.session.ended]:
            still_queued = queued()
            for channel in orphans:
                if channel not in still_queued:  # its frames were dropped instead of consumed
                    channel.window.consume_all()
                    self.update(channel)

    def _fits(self, channel: InboundChannel) -> bool:
        added = channel.requested - max(channel.granted, channel.bytes)
        return self.used_bytes + added <= self.pool_bytes

    def _grant_ahead(self, channel: InboundChannel) -> None:
        """Spare the next frames a round trip. Idle channels keep that, so it takes half at most."""
        half = self.pool_bytes // 2
        share = min(channel.window.window_bytes, half // len(self._charged))
        added = min(share - self._charged[channel], half - self.used_bytes)
        if added > self.exclusive_bytes:
            self._reserves.pop(channel, None)
            self._grant(channel, max(channel.granted, channel.bytes) + added)

    def _grant(self, channel: InboundChannel, position: int) -> None:
        self._waiting.pop(channel, None)
        channel.granted, channel.grant_due = position, True
        self._charge(channel)
        channel.session.schedule_reply(channel)

    def _charge(self, channel: InboundChannel) -> int:
        window = channel.window
        held = 0 if channel.mailbox is None else window.held_bytes
        charged = held + max(0, channel.granted - channel.bytes)
        self.used_bytes += charged - self._charged[channel]
        self._charged[channel] = charged
        urgent = channel in self._waiting or channel in self._reserves or not channel.expects_data
        credit = min(window.window_bytes, max(charged, self.exclusive_bytes))
        window.report_bytes = 0 if urgent else credit / 4
        return charged
