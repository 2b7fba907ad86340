"""Inbox registry: routes channels to inboxes, and notifies consumers when a peer is gone.

Invariant: the end of a peer's incarnation is reported once, and only to affected consumers: those
with an unfinished channel from it, and those that expected it while it was connected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.inbound.channel import InboundChannel
from laminar.shuffle.inbound.epoch_table import EpochTable
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.items import Gone, origin_of
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.inbound.session_table import Peers
from laminar.shuffle.inbound.unopened import DroppedInputs
from laminar.wire.channel_name import channel_of, split_epoch
from laminar.wire.control import REFUSED
from laminar.wire.messages import Close

_NOT_OPENED = "it did not open the exchange in time, and needed the memory for another"


class Inboxes:
    """The inboxes of a receiver: one for each channel that was claimed, and one for all others."""

    def __init__(self, config: ShuffleConfig, closed: str) -> None:
        """``closed`` is the reason why the inboxes are initially closed."""
        self.peers = Peers(config, self._opened)
        self._sessions = self.peers.sessions
        self.unclaimed = Inbox(closed, self.peers.budget)
        self._claimed: dict[str, Inbox] = {}
        self._epochs = EpochTable()
        self.dropped = DroppedInputs()
        self._drops: Counter[str] = Counter()
        """Drop counts of removed inboxes."""
        self._closed = closed

    def __iter__(self) -> Iterator[Inbox]:
        yield self.unclaimed
        yield from self._claimed.values()

    def of(self, channel: str) -> Inbox:
        """The inbox for the frames of ``channel``."""
        return self._claimed.get(channel, self.unclaimed)

    def claim(self, channel: str) -> Inbox:
        """Return a dedicated inbox for ``channel``, with its queued and future frames."""
        inbox = self._claimed.get(channel)
        if inbox is None:
            inbox = self._claimed[channel] = Inbox(self._closed, self.peers.budget)
            self.unclaimed.split_off(channel, inbox)
            for session in self._sessions.values():
                opened = session.channels.get(channel)
                if opened is not None and opened.mailbox is not None:
                    opened.mailbox = inbox
        return inbox

    def queued_channels(self) -> set[InboundChannel]:
        """The channels that have a frame in any inbox."""
        return set(filter(None, (origin_of(item) for inbox in self for item in inbox._items())))

    def close(self, why: str) -> None:
        self._closed = why
        for inbox in self:
            inbox.close(why)

    @property
    def drops(self) -> Counter[str]:
        """Failed channels, by reason."""
        return sum((inbox.drops for inbox in self), self._drops)

    # -- exchanges -----------------------------------------------------------------------

    def open_exchange(self, name: str, epoch: int, inputs: Collection[NodeId]) -> Inbox:
        """Return a dedicated inbox for the exchange, which expects ``inputs``.

        Closes the channels of its earlier epochs in all sessions.
        Raises :class:`~laminar.errors.ConfigError` as :meth:`EpochTable.enter` does.
        """
        channel = channel_of(name, epoch)
        self._epochs.enter(name, epoch)
        for session in self._sessions.values():
            for old in list(session.channels.values()):
                if reason := self._epochs.stale_reason(old.name):
                    old.close(reason)
        self.unclaimed.discard(lambda other: bool(self._epochs.stale_reason(other)))
        inbox = self.claim(channel)
        here = {session.peer: session.incarnation for session in self._sessions.values()}
        for peer in inputs:  # expect the current incarnation or a later one
            inbox.expected.setdefault(peer, here.get(peer, 0))
        for session in self._sessions.values():
            if channel in session.channels:
                inbox.put_fingerprint(session.channels[channel])
            for other in session.channels:
                self._notify_newer_epoch(session, other)
        return inbox

    def close_exchange(self, channel: str, failure: str = "") -> None:
        """Close the open exchange of ``channel``, drop its queued items, and notify its peers."""
        self._epochs.leave(split_epoch(channel)[0], failure)
        inbox = self._claimed.pop(channel)
        self._drops += inbox.drops
        inbox.close(f"exchange {channel!r} is closed")
        inbox.clear()
        for session in self._sessions.values():
            if channel in session.channels:
                prefix = REFUSED if inbox.refuses(session.peer) else ""
                session.channels[channel].close(prefix + self._epochs.stale_reason(channel))

    def blocked(self) -> set[str]:
        """The names of the channels that wait for a grant, and that no consumer has begun to read.

        One that reads always gets grants, from its reserve.
        """
        opened = [session.channels for session in self._sessions.values()]
        return {
            name
            for name in {channel.name for channel in self.peers.budget.waiting}
            if not any(name in channels and channels[name].batches for channels in opened)
        }

    def drop_unopened(self, names: Collection[str]) -> None:
        """Drop the rows for the exchanges ``names``, and leave an error for their consumers."""
        channels = [
            channel for channel in self.unclaimed.queued_channels() if channel.name in names
        ]
        notices = []
        for channel in channels:
            name, peer = channel.name, channel.session.peer
            self.dropped.add(name, peer)
            error = dropped_error(name, peer)
            notices.append(
                Gone(frozenset({name}), peer, error, channel.session.incarnation, dropped=True)
            )
        self.unclaimed.replace_rows(notices)
        self._drops["unopened"] += len(channels)
        for channel in channels:
            channel.close(_NOT_OPENED)

    def notify_closed(self, peer: NodeId, channel: str, error: RemoteError) -> None:
        """Notify a consumer that expects ``peer`` that it will send nothing on ``channel``."""
        if self.expects(peer, channel):
            self._claimed[channel].put_gone([channel], peer, error)

    def expects(self, peer: str, channel: str) -> bool:
        return channel in self._claimed and peer in self._claimed[channel].expected

    def expect(self, peer: NodeId, channel: str, incarnation: int) -> None:
        """Make the consumer that claimed ``channel`` expect ``peer``.

        Queued items from before ``incarnation`` are dropped.
        """
        inbox, session = self._claimed[channel], self._sessions.get(peer)
        here = 0 if session is None else session.incarnation
        inbox.expected[peer] = incarnation or here
        inbox.drop_earlier(peer, incarnation)
        if session is not None and here < incarnation and channel in session.channels:
            session.channels[channel].close(_too_late(peer))

    def _opened(self, peer: NodeId, channel: str) -> Inbox:
        """Return the inbox for ``channel``, which ``peer`` is opening.

        Raises :class:`~laminar.errors.ChannelClosedError` if its epoch is closed, or its consumer
        expects a later incarnation of the peer.
        """
        if reason := self._epochs.stale_reason(channel):
            raise ChannelClosedError(reason)
        inbox, session = self.of(channel), self._sessions[peer]
        if session.incarnation < inbox.expected.get(peer, 0):
            raise ChannelClosedError(_too_late(peer))
        self._notify_newer_epoch(session, channel)
        return inbox

    def _notify_newer_epoch(self, session: InboundSession, channel: str) -> None:
        """Notify the current epoch's consumer if the peer abandoned it for that of ``channel``.

        A peer that finished the current epoch still has its channel here; one that aborted does
        not.
        """
        name, epoch = split_epoch(channel)
        current = self._epochs.current(name)
        if current is None or epoch <= current:
            return
        own, peer = channel_of(name, current), session.peer
        if own not in session.channels:
            why = f"peer {peer} is in epoch {epoch} of exchange {name!r}: epoch {current} has ended"
            self.notify_closed(peer, own, ChannelClosedError(why, peer=peer))

    # -- peers that are gone -------------------------------------------------------------

    def awaiting(self, peer: NodeId, incarnation: int) -> frozenset[str]:
        """The channels whose consumers expect incarnation ``incarnation``, opened by it or not."""
        return frozenset(
            name
            for name, inbox in self._claimed.items()
            if peer in inbox.expected and inbox.expected[peer] <= incarnation
        )

    def notify_ended(self, session: InboundSession, cause: RemoteError | Close) -> None:
        """Notify the affected consumers that ``session`` has ended."""
        peer, incarnation = session.peer, session.incarnation
        awaiting = self.awaiting(peer, incarnation)
        if session.awaiting is not None:  # later consumers expect the next incarnation
            awaiting &= session.awaiting
        missed: dict[Inbox, list[str]] = {}
        for name, channel in session.channels.items():
            if not channel.ended and (name in awaiting or channel.mailbox is not None):
                missed.setdefault(self.of(name), []).append(name)
        for name in sorted(awaiting - session.channels.keys()):
            missed.setdefault(self.of(name), []).append(name)
        for inbox, names in missed.items():
            inbox.put_gone(names, peer, cause, incarnation)

    def notify_dead(
        self, channels: frozenset[str], peer: NodeId, incarnation: int, error: RemoteError
    ) -> None:
        """Report the death of ``incarnation`` on the claimed ``channels`` that it never opened.

        Opened channels are reported when its session ends, unless the peer reconnects.
        """
        opened = self._sessions[peer].channels.keys() if peer in self._sessions else ()
        for name in sorted(channels.difference(opened)):
            self._claimed[name].put_gone([name], peer, error, incarnation)


def dropped_error(channel: str, peer: NodeId) -> ChannelClosedError:
    """The error of a consumer for an input whose rows were dropped."""
    return ChannelClosedError(
        f"the rows of peer {peer} for {channel!r} were dropped, because this node had not opened "
        "that exchange and a later one needed the memory: repeat it in a higher epoch, and open it "
        "sooner or raise network_memory_bytes",
        peer=peer,
    )


def _too_late(peer: NodeId) -> str:
    return f"a later incarnation of {peer} is expected"
