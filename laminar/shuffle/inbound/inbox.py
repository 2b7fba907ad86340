"""Inbox: the queue of received frames for a consumer."""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Self

import anyio

from laminar.config import CHANNELS_MAX
from laminar.errors import ChannelClosedError, ClosedError, ProtocolError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.aligner import BarrierAligner
from laminar.shuffle.exchange.loopback import LocalLane
from laminar.shuffle.exchange.roles import Roles
from laminar.shuffle.inbound.budget import ReceiveBudget
from laminar.shuffle.inbound.channel import InboundChannel, compressed_body
from laminar.shuffle.inbound.items import (
    Arrived,
    Envelope,
    Gone,
    Item,
    Local,
    Queued,
    is_earlier,
    label,
    take_other,
)
from laminar.shuffle.offload import THREAD_BYTES_MIN, offload
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.support.time_slice import TimeSlice
from laminar.wire.frames import Flag, Frame
from laminar.wire.messages import ChannelMessage, Close

logger = logging.getLogger(__name__)

PREFETCH_BYTES = 2 << 20
PREFETCH_ITEMS_MAX = 16
"""How far one thread switch decompresses ahead of the consumer."""

DROP_NOTICES_MAX = 1024
"""An exchange learns of older drops from ``DroppedInputs``, a keepalive interval later."""

_new_arrival = tuple.__new__
"""Constructs a named tuple in half the time of calling its class."""


class Inbox:
    """A queue of messages from all peers, in order per peer and channel.

    Its size is bounded by the windows of the channels that feed it. Messages that arrived
    before a peer was lost or restarted are delivered before the error is raised, once.
    """

    def __init__(self, closed: str = "", budget: ReceiveBudget | None = None) -> None:
        self.aligner: BarrierAligner[Item] | None = None
        """Holds the items that an exchange has fetched."""
        self.roles: Roles | None = None
        """The roles of the exchange that consumes this inbox."""
        self.has_read = False
        """Whether the consumer has taken a frame, waited for one, or reached the end."""
        self.is_stopped = False
        """Whether the consumer has stopped receiving, so that the exchange discards all rows."""
        self._budget = budget
        self._queue: deque[Queued] = deque()
        self._arrival: anyio.Event | None = None
        self._read_channels: dict[InboundChannel, None] = {}
        self._last_read: InboundChannel | None = None
        self.slice = TimeSlice()
        """The time slice shared by this inbox's consumers."""
        self.drops: Counter[str] = Counter()
        """Failed channels, by reason."""
        self._closed = closed
        """The reason why the inbox is closed; empty while it is open."""
        self.expected: dict[NodeId, int] = {}
        """Peers that the consumer waits for, even if they never open its channel, each with the
        minimum incarnation expected."""
        self.fingerprints: dict[NodeId, Mapping[str, str]] = {}
        """Fingerprints of expected peers that the consumer has not checked yet."""
        if not closed:
            refuse_after_fork(self, "inbox")

    # -- the receiver's side -------------------------------------------------------------

    def put(self, channel: InboundChannel, frame: Frame) -> None:
        """Queue a frame, undecoded."""
        self._queue.append(_new_arrival(Arrived, (channel, frame)))
        if self._arrival is not None:
            self.wake()

    def put_fingerprint(self, channel: InboundChannel) -> None:
        """Have the consumer check the fingerprint of ``channel``, if it waits for that peer."""
        if channel.fingerprint and channel.session.peer in self.expected:
            self.fingerprints[channel.session.peer] = channel.fingerprint
            self.wake()

    def reset(self, channel: InboundChannel) -> None:
        """Drop the queued frames of ``channel``, which the peer closed before its end.

        The consumer is notified if it expects that peer or has seen any frame of the channel.
        """
        peer, before = channel.session.peer, len(self._queue)
        self._queue = deque(item for item in self._queue if item[0] is not channel)
        # A failure is kept for an exchange that is opened later. No window bounds those.
        notices = (type(item) is Gone and not item.dropped for item in self._queue)
        keep = channel.failure and sum(notices) < CHANNELS_MAX
        if keep or channel.frames > before - len(self._queue) or peer in self.expected:
            why = f"peer {peer} closed {channel.name!r} before its end"
            why += f": {channel.failure}" if channel.failure else ""
            error = ChannelClosedError(why, peer=peer)
            self.put_gone([channel.name], peer, error, channel.session.incarnation)

    def put_local(self, lane: LocalLane, message: ChannelMessage, size: int) -> None:
        self._queue.append(Local(lane, message, size))
        self.wake()

    def put_gone(
        self, channels: Iterable[str], peer: NodeId, news: RemoteError | Close, life: int = 0
    ) -> None:
        """Notify the consumer of ``channels`` that ``peer`` was lost, restarted or left.

        The notice is delivered once, after earlier messages. ``life`` is the ended incarnation.
        """
        self.expected.pop(peer, None)
        self._queue.append(Gone(frozenset(channels), peer, news, life))
        self.wake()

    def replace_rows(self, notices: Collection[Gone]) -> None:
        """Replace what is queued for the channel and peer of each of ``notices`` with that notice.

        Only the newest ``DROP_NOTICES_MAX`` such notices are kept.
        """
        replaced = {(notice.channels, notice.peer) for notice in notices}
        items = [item for item in self._queue if _source_of(item) not in replaced]
        items += notices
        excess = sum(isinstance(item, Gone) and item.dropped for item in items) - DROP_NOTICES_MAX
        self._queue.clear()
        for item in items:
            if excess > 0 and isinstance(item, Gone) and item.dropped:
                excess -= 1
            else:
                self._queue.append(item)

    def queued_channels(self) -> list[InboundChannel]:
        """The channels that have a frame in the queue."""
        return list({item.channel: None for item in self._queue if type(item) is Arrived})

    def drop_earlier(self, peer: NodeId, incarnation: int) -> None:
        """Drop queued frames and loss notices of ``peer`` from before ``incarnation``."""
        kept = (item for item in self._queue if not is_earlier(item, peer, incarnation))
        self._queue = deque(kept)

    def close(self, why: str) -> None:
        """Close the inbox: waiting consumers get :class:`~laminar.errors.ClosedError`.

        An empty ``why`` opens it instead.
        """
        self._closed = why
        if not why:
            refuse_after_fork(self, "inbox")
        self.wake()

    def split_off(self, name: str, other: Inbox) -> None:
        """Move the queued items of channels called ``name`` to ``other``."""
        kept: deque[Queued] = deque()
        for item in self._queue:
            if isinstance(item, Arrived):
                (other._queue if item.channel.name == name else kept).append(item)
            elif isinstance(item, Local):
                kept.append(item)
            else:
                if name in item.channels:
                    other._queue.append(item)
                if item.channels != {name}:
                    kept.append(item)
        self._queue = kept
        if not kept:
            self._report_all()

    def clear(self) -> None:
        self._queue.clear()
        self._read_channels.clear()
        self._last_read = None

    def discard(self, unwanted: Callable[[str], bool]) -> None:
        """Drop the queued items of channels whose names are ``unwanted``."""
        kept: deque[Queued] = deque()
        for item in self._queue:
            if isinstance(item, Gone):
                names = frozenset(name for name in item.channels if not unwanted(name))
                if names or not item.channels:
                    kept.append(item._replace(channels=names))
            elif not isinstance(item, Arrived) or not unwanted(item.channel.name):
                kept.append(item)
        self._queue = kept

    @property
    def empty(self) -> bool:
        return not self._queue

    @property
    def idle(self) -> bool:
        """Whether the consumer has nothing to take."""
        return not self._queue and (self.aligner is None or self.aligner.idle)

    def wants(self, peer: NodeId) -> bool:
        """Whether the consumer would take the next frame of ``peer`` now."""
        return self.aligner is None or not self.aligner.holds_back(peer)

    def refuses(self, peer: NodeId) -> bool:
        """Whether the frames of ``peer`` have no consumer here."""
        return self.roles is not None and self.roles.refuses(peer, has_read=self.has_read)

    def take_refused(self) -> Iterator[Item]:
        """Dequeue the items of the peers that it :meth:`refuses`, one at a time."""
        has_read = self.has_read
        for item in [item for item in self._queue if self.refuses(label(item).peer)]:
            del self._queue[next(at for at, queued in enumerate(self._queue) if queued is item)]
            yield item
            self.has_read = has_read  # opening a refused item does not make a consumer

    def _items(self) -> list[Item]:
        return [*self._queue, *(self.aligner.queued() if self.aligner else ())]

    # -- the consumer's side -------------------------------------------------------------

    async def recv(self) -> Envelope:
        """Wait for the next message and the id of the peer it came from.

        Raises :class:`~laminar.errors.PeerLostError` or
        :class:`~laminar.errors.PeerRestartedError` once for a peer that is gone before its
        channels ended, :class:`~laminar.errors.ProtocolError` once for a channel with an
        undecodable frame, whose later frames are dropped, and :class:`~laminar.errors.ClosedError`
        when the receiver is closed. A cancelled call loses nothing.
        """
        if self.slice.over():
            await self.slice.renew()
        while True:
            while self._queue:
                if self.needs_prefetch():
                    await self.prefetch()
                    continue
                # Nothing is awaited between dequeuing a message and returning it.
                envelope = self.open(self._queue.popleft())
                if envelope is not None:
                    return envelope
            await self.wait()

    def drain_available(self) -> list[Envelope]:
        """Return all queued messages, without waiting.

        Raises as :meth:`recv` does; an error that follows messages is deferred to the next call.
        """
        envelopes: list[Envelope] = []
        while self._queue:
            try:
                item = self._queue.popleft()
                envelope = self.open(item)
            except RemoteError as error:
                if not envelopes:
                    raise
                marker = Gone(frozenset(), label(item).peer, error, incarnation=0)
                self._queue.appendleft(marker)
                break
            if envelope is not None:
                envelopes.append(envelope)
        return envelopes

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Envelope:
        try:
            return await self.recv()
        except ClosedError:
            if is_inherited(self):
                raise
            raise StopAsyncIteration from None

    # -- recv() in steps, for a consumer that inspects items first -----------------------

    def fetch(self) -> Item | None:
        """Dequeue the oldest item, or return ``None``. It is consumed only when it is opened.

        Items of one peer and channel must be opened in the order they were fetched.
        """
        while self._queue:
            item = self._queue.popleft()
            if not isinstance(item, Arrived) or item.channel.mailbox is not None:
                return item
        return None

    def needs_prefetch(self) -> bool:
        """Whether the oldest item is too large to be decompressed on the event loop."""
        item = self._queue[0] if self._queue else None
        if type(item) is not Arrived or not item.frame.flags & Flag.COMPRESSED:
            return False
        body = compressed_body(item.frame)
        return body is not None and not body.prefetched and len(body) >= THREAD_BYTES_MIN

    async def prefetch(self) -> None:
        """Decompress the oldest items in a thread. They stay queued, so it can be cancelled."""
        bodies, size = [], 0
        for item in islice(self._queue, PREFETCH_ITEMS_MAX):
            body = compressed_body(item.frame) if isinstance(item, Arrived) else None
            if body is not None and size < PREFETCH_BYTES:
                body.prefetched = True  # a caller that is always cancelled must still progress
                bodies.append(body)
                size += len(body)

        def decompress() -> None:
            for body in bodies:
                body.prefetch()

        await offload(decompress, size)

    async def wait(self) -> None:
        """Wait until an item arrives or :meth:`wake` is called.

        Raises :class:`~laminar.errors.ClosedError` when the receiver is closed.
        """
        if self._closed:
            raise ClosedError(self._closed)
        self.has_read = True
        self._report_all()
        self._arrival = arrival = self._arrival or anyio.Event()
        await arrival.wait()

    def wake(self) -> None:
        if self._arrival is not None:
            self._arrival.set()
            self._arrival = None

    def open(self, item: Item) -> Envelope | None:
        """The message in ``item``, or ``None`` when it is one that must not be delivered.

        Raises what :meth:`recv` raises.
        """
        if not isinstance(item, Arrived):
            if not self._queue:
                self._report_all()
            return take_other(item)
        channel, frame = item
        if channel.mailbox is None:
            return None  # frames after a lost one would hide the gap
        try:
            message = channel.take(frame)
        except ProtocolError as error:
            raise self._broken(channel, error) from error
        except Exception as error:
            logger.exception("cannot process a frame from peer %s", channel.session.peer)
            raise self._broken(channel, ProtocolError("internal", repr(error))) from error
        if channel is not self._last_read:
            self._last_read, self.has_read = channel, True
            self._read_channels[channel] = None
        if not self._queue:
            self._report_all()
        elif channel.session.credit_due:
            # Yield before the next message, so that credit is sent and the sender can continue.
            self.slice.end()
        return channel.session.peer, message

    def _broken(self, channel: InboundChannel, error: ProtocolError) -> ProtocolError:
        """Count the failure of ``channel``, and return the error for its consumer."""
        self.drops[error.reason] += 1
        peer = channel.session.peer
        detail = f"channel {channel.name!r} of peer {peer} failed: {error.detail}"
        return ProtocolError(error.reason, detail, peer=peer)

    def _report_all(self) -> None:
        """Return all pending credit once the consumer has caught up, so that no sender stalls."""
        for channel in self._read_channels:
            if channel.window.unreported:
                channel.session.schedule_credit(channel)
        self._read_channels.clear()
        self._last_read = None
        if self._budget is not None:
            self._budget.serve(self)


def _source_of(item: Queued) -> tuple[frozenset[str], NodeId] | None:
    """The channels and the peer that ``item`` is from, unless it is local."""
    if isinstance(item, Arrived):
        return frozenset({item.channel.name}), item.channel.session.peer
    return (item.channels, item.peer) if isinstance(item, Gone) else None
