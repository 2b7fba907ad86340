"""Inbox: the queue of received frames for a consumer."""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import NamedTuple, Self, TypeAlias, cast

import anyio

from laminar.config import CHANNELS_MAX
from laminar.errors import ChannelClosedError, ClosedError, ProtocolError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.compression.threads import THREAD_BYTES_MIN, offload
from laminar.shuffle.inbound.session import InboundChannel, compressed_body
from laminar.shuffle.loopback import LocalLane
from laminar.time_slice import TimeSlice
from laminar.wire.frames import Flag, Frame, Kind
from laminar.wire.messages import Barrier, ChannelMessage, Close, End, Message, SchemaChanged

logger = logging.getLogger(__name__)

PREFETCH_BYTES = 2 << 20
PREFETCH_ITEMS_MAX = 16
"""How far one thread switch decompresses ahead of the consumer."""

Envelope: TypeAlias = tuple[NodeId, Message]
"""The peer a message came from, and the message."""


class _Local(NamedTuple):
    """A message from the local node."""

    lane: LocalLane
    message: ChannelMessage
    size: int


class _Gone(NamedTuple):
    """A peer left, was lost or restarted before the end of some channels."""

    channels: frozenset[str]
    peer: NodeId
    news: RemoteError | Close
    incarnation: int
    """The incarnation that ended; 0 if unknown."""


class _Arrived(NamedTuple):
    """A frame that came over the wire, undecoded."""

    channel: InboundChannel
    frame: Frame


class _Read(NamedTuple):
    """An item that was read ahead."""

    item: _Arrived | _Local
    message: ChannelMessage
    consumed: bool
    """Whether it already counts as consumed, so that its credit has been returned."""


_Queued: TypeAlias = _Arrived | _Local | _Gone
Item: TypeAlias = _Queued | _Read
"""A queued item. It counts as consumed only when it is opened."""


class Label(NamedTuple):
    """Metadata that is available before an item is opened."""

    peer: NodeId
    size: int
    """Bytes that count against the window."""
    last: bool
    """Whether it is the last item from this incarnation of the peer."""


def label(item: Item) -> Label:
    """Return the metadata of ``item`` without opening it."""
    if isinstance(item, _Arrived):
        frame = item.frame
        return Label(item.channel.session.peer, len(frame.body), last=frame.kind == Kind.END)
    if isinstance(item, _Local):
        return Label(item.lane.node, item.size, last=isinstance(item.message, End))
    if isinstance(item, _Read):
        return label(item.item)
    return Label(item.peer, 0, last=True)


def fingerprint_of(item: Item) -> Mapping[str, str] | None:
    """The fingerprint of the channel on which ``item`` arrived, if it has one."""
    return item.channel.fingerprint if isinstance(item, _Arrived) else None


_new_arrival = tuple.__new__
"""Constructs a named tuple in half the time of calling its class."""


class Inbox:
    """A queue of messages from all peers, in order per peer and channel.

    Its size is bounded by the windows of the channels that feed it. Messages that arrived
    before a peer was lost or restarted are delivered before the error is raised, once.
    """

    def __init__(self, closed: str = "") -> None:
        self._queue: deque[_Queued] = deque()
        self._arrival: anyio.Event | None = None
        self._touched: set[InboundChannel] = set()
        self._last_touched: InboundChannel | None = None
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

    # -- the receiver's side -------------------------------------------------------------

    def put(self, channel: InboundChannel, frame: Frame) -> None:
        """Queue a frame, undecoded."""
        self._queue.append(_new_arrival(_Arrived, (channel, frame)))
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
        keep = channel.failure and sum(type(item) is _Gone for item in self._queue) < CHANNELS_MAX
        if keep or channel.frames > before - len(self._queue) or peer in self.expected:
            why = f"peer {peer} closed {channel.name!r} before its end"
            why += f": {channel.failure}" if channel.failure else ""
            error = ChannelClosedError(why, peer=peer)
            self.put_gone([channel.name], peer, error, channel.session.incarnation)

    def put_local(self, lane: LocalLane, message: ChannelMessage, size: int) -> None:
        """Queue a message of ``size`` bytes from the local node."""
        self._queue.append(_Local(lane, message, size))
        self.wake()

    def put_gone(
        self, channels: Iterable[str], peer: NodeId, news: RemoteError | Close, life: int = 0
    ) -> None:
        """Notify the consumer of ``channels`` that ``peer`` was lost, restarted or left.

        The notice is delivered once, after earlier messages. ``life`` is the ended incarnation.
        """
        self.expected.pop(peer, None)
        self._queue.append(_Gone(frozenset(channels), peer, news, life))
        self.wake()

    def drop_earlier(self, peer: NodeId, incarnation: int) -> None:
        """Drop queued frames and loss notices of ``peer`` from before ``incarnation``."""
        kept = (item for item in self._queue if not _is_earlier(item, peer, incarnation))
        self._queue = deque(kept)

    def close(self, why: str) -> None:
        """Close the inbox: waiting consumers get :class:`~laminar.errors.ClosedError`.

        An empty ``why`` opens it instead.
        """
        self._closed = why
        self.wake()

    def split_off(self, name: str, other: Inbox) -> None:
        """Move the queued items of channels called ``name`` to ``other``."""
        kept: deque[_Queued] = deque()
        for item in self._queue:
            if isinstance(item, _Arrived):
                (other._queue if item.channel.name == name else kept).append(item)
            elif isinstance(item, _Local):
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
        """Drop all queued items."""
        self._queue.clear()
        self._touched.clear()
        self._last_touched = None

    def discard(self, unwanted: Callable[[str], bool]) -> None:
        """Drop the queued items of channels whose names are ``unwanted``."""
        kept: deque[_Queued] = deque()
        for item in self._queue:
            if isinstance(item, _Gone):
                names = frozenset(name for name in item.channels if not unwanted(name))
                if names or not item.channels:
                    kept.append(item._replace(channels=names))
            elif not isinstance(item, _Arrived) or not unwanted(item.channel.name):
                kept.append(item)
        self._queue = kept

    @property
    def empty(self) -> bool:
        """Whether the queue is empty."""
        return not self._queue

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
                envelope = self.open(self._queue.popleft(), announce=True)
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
                envelope = self.open(item, announce=True)
            except RemoteError as error:
                if not envelopes:
                    raise
                marker = _Gone(frozenset(), label(item).peer, error, incarnation=0)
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
            raise StopAsyncIteration from None

    # -- recv() in steps, for a consumer that inspects items first -----------------------

    def fetch(self) -> Item | None:
        """Dequeue the oldest item, or return ``None``. It is consumed only when it is opened.

        Items of one peer and channel must be opened in the order they were fetched.
        """
        while self._queue:
            item = self._queue.popleft()
            if not isinstance(item, _Arrived) or item.channel.mailbox is not None:
                return item
        return None

    def needs_prefetch(self) -> bool:
        """Whether the oldest item is too large to be decompressed on the event loop."""
        item = self._queue[0] if self._queue else None
        if type(item) is not _Arrived or not item.frame.flags & Flag.COMPRESSED:
            return False
        body = compressed_body(item.frame)
        return body is not None and not body.prefetched and len(body) >= THREAD_BYTES_MIN

    async def prefetch(self) -> None:
        """Decompress the oldest items in a thread. They stay queued, so it can be cancelled."""
        bodies, size = [], 0
        for item in islice(self._queue, PREFETCH_ITEMS_MAX):
            body = compressed_body(item.frame) if isinstance(item, _Arrived) else None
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
        self._report_all()
        self._arrival = arrival = self._arrival or anyio.Event()
        await arrival.wait()

    def wake(self) -> None:
        """Wake all waiting consumers."""
        if self._arrival is not None:
            self._arrival.set()
            self._arrival = None

    def open(self, item: Item, *, announce: bool = False) -> Envelope | None:
        """The message in ``item``, or ``None`` when it is one that must not be delivered.

        Raises what :meth:`recv` raises.
        """
        if not isinstance(item, _Arrived):
            if not self._queue:
                self._report_all()
            return _take_other(item)
        channel, frame = item
        if channel.mailbox is None:
            return None  # frames after a lost one would hide the gap
        try:
            message = channel.take(frame, announce=announce)
        except ProtocolError as error:
            raise self._broken(channel, error) from error
        except Exception as error:
            logger.exception("cannot process a frame from peer %s", channel.session.peer)
            raise self._broken(channel, ProtocolError("internal", repr(error))) from error
        if type(message) is SchemaChanged:
            self._queue.appendleft(item)
        if channel is not self._last_touched:
            self._last_touched = channel
            self._touched.add(channel)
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
        for channel in self._touched:
            if channel.window.unreported:
                channel.session.schedule_credit(channel)
        self._touched.clear()
        self._last_touched = None


def _is_earlier(item: _Queued, peer: NodeId, incarnation: int) -> bool:
    """Whether ``item`` is from an incarnation of ``peer`` before ``incarnation``."""
    if isinstance(item, _Arrived):
        session = item.channel.session
        return session.peer == peer and session.incarnation < incarnation
    return isinstance(item, _Gone) and item.peer == peer and item.incarnation < incarnation


def _take_other(item: _Local | _Gone | _Read) -> Envelope | None:
    """Open a local message, a read-ahead item or a loss notice; raise if it holds an error."""
    if isinstance(item, _Local):
        item.lane.take(item.size)
        return item.lane.node, item.message
    if isinstance(item, _Read):
        return _take_read(item)
    if isinstance(item.news, RemoteError):
        raise item.news
    return item.peer, item.news


# -- read-ahead of the items that a barrier overtakes ----------------------------------------------


def barrier_in(item: Item) -> Barrier | None:
    """The barrier in ``item``, if it is one."""
    if isinstance(item, _Arrived):
        is_barrier = item.frame.kind == Kind.BARRIER
        return cast(Barrier, item.channel.read(item.frame, ahead=True)) if is_barrier else None
    message = None if isinstance(item, _Gone) else item.message
    return message if isinstance(message, Barrier) else None


def read(item: Item) -> tuple[Item, ChannelMessage | None]:
    """Read ``item`` ahead; return its replacement in the queue, and its message if it has one.

    Items of one peer and channel must be read in order. Raises
    :class:`~laminar.errors.ProtocolError`.
    """
    if isinstance(item, _Arrived):
        item = _Read(item, item.channel.read(item.frame, ahead=True), consumed=False)
    elif isinstance(item, _Local):
        item = _Read(item, item.message, consumed=False)
    return item, None if isinstance(item, _Gone) else item.message


def free(item: Item) -> Item:
    """Return the credit of ``item``, which was :func:`read` but is not yet delivered."""
    if not isinstance(item, _Read) or item.consumed:
        return item
    origin = item.item
    if isinstance(origin, _Local):
        origin.lane.take(origin.size)
    else:
        _consume(origin)
        origin.channel.session.schedule_credit(origin.channel)
    return item._replace(consumed=True)


def is_free(item: Item) -> bool:
    """Whether the credit of ``item`` has already been returned."""
    return isinstance(item, _Read) and item.consumed


def is_short(item: Item, frame_bytes: int) -> bool:
    """Whether the sender of ``item`` may be waiting for credit for a frame of ``frame_bytes``."""
    if isinstance(item, _Read):
        item = item.item
    if isinstance(item, _Arrived):
        return item.channel.window.is_short(frame_bytes)
    return isinstance(item, _Local) and item.lane.is_short


def _consume(item: _Arrived) -> bool:
    channel, frame = item
    return channel.window.consume(len(frame.body) if frame.kind == Kind.DATA else 0)


def _take_read(item: _Read) -> Envelope | None:
    """Deliver an item that was read ahead."""
    origin = item.item
    if isinstance(origin, _Local):
        if not item.consumed:
            origin.lane.take(origin.size)
        return origin.lane.node, item.message
    channel = origin.channel
    if channel.mailbox is None:
        return None  # it was closed meanwhile
    if not item.consumed:
        _consume(origin)
        channel.session.schedule_credit(channel)
    return channel.session.peer, item.message
