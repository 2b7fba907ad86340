"""The items of an inbox: what is known before they are opened, and reading them ahead."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias, cast

from laminar.errors import RemoteError
from laminar.model import NodeId
from laminar.shuffle.exchange.loopback import LocalLane
from laminar.shuffle.inbound.channel import InboundChannel
from laminar.wire.frames import Frame, Kind
from laminar.wire.messages import Barrier, ChannelMessage, Close, End, Message

Envelope: TypeAlias = tuple[NodeId, Message]
"""The peer a message came from, and the message."""


class Local(NamedTuple):
    """A message from the local node."""

    lane: LocalLane
    message: ChannelMessage
    size: int


class Gone(NamedTuple):
    """A peer left, was lost or restarted before the end of some channels."""

    channels: frozenset[str]
    peer: NodeId
    news: RemoteError | Close
    incarnation: int
    """The incarnation that ended; 0 if unknown."""
    dropped: bool = False
    """Whether it stands for rows that this node dropped, because their exchange was not opened."""


class Arrived(NamedTuple):
    """A frame that came over the wire, undecoded."""

    channel: InboundChannel
    frame: Frame


class ReadAhead(NamedTuple):
    """An item that was read ahead."""

    item: Arrived | Local
    message: ChannelMessage
    consumed: bool
    """Whether the item already counts as consumed, so that its credit has been returned."""


Queued: TypeAlias = Arrived | Local | Gone
Item: TypeAlias = Queued | ReadAhead
"""A queued item. It counts as consumed only when it is opened."""


class Label(NamedTuple):
    """Metadata that is available before an item is opened."""

    peer: NodeId
    size: int
    """Bytes that count against the window."""
    last: bool
    """Whether this is the last item from this incarnation of the peer."""


def label(item: Item) -> Label:
    """Return the metadata of ``item`` without opening it."""
    if isinstance(item, Arrived):
        frame = item.frame
        return Label(item.channel.session.peer, len(frame.body), last=frame.kind == Kind.END)
    if isinstance(item, Local):
        return Label(item.lane.node, item.size, last=isinstance(item.message, End))
    if isinstance(item, ReadAhead):
        return label(item.item)
    return Label(item.peer, 0, last=True)


def origin_of(item: Item) -> InboundChannel | None:
    """The channel on which ``item`` arrived, if it did."""
    if isinstance(item, ReadAhead):
        item = item.item
    return item.channel if isinstance(item, Arrived) else None


def is_earlier(item: Queued, peer: NodeId, incarnation: int) -> bool:
    """Whether ``item`` is from an incarnation of ``peer`` before ``incarnation``."""
    if isinstance(item, Arrived):
        session = item.channel.session
        return session.peer == peer and session.incarnation < incarnation
    return isinstance(item, Gone) and item.peer == peer and item.incarnation < incarnation


def take_other(item: Local | Gone | ReadAhead) -> Envelope | None:
    """Open a local message, a read-ahead item or a loss notice; raise if it holds an error."""
    if isinstance(item, Local):
        item.lane.take(item.size)
        return item.lane.node, item.message
    if isinstance(item, ReadAhead):
        if (channel := origin_of(item)) is not None and channel.mailbox is None:
            return None  # it was closed meanwhile
        free(item)
        return label(item).peer, item.message
    if isinstance(item.news, RemoteError):
        raise item.news
    return item.peer, item.news


# -- read-ahead of the items that a barrier overtakes ----------------------------------------------


def barrier_in(item: Item) -> Barrier | None:
    """The barrier in ``item``, if it is one."""
    if isinstance(item, Arrived):
        is_barrier = item.frame.kind == Kind.BARRIER
        return cast(Barrier, item.channel.read(item.frame, ahead=True)) if is_barrier else None
    message = None if isinstance(item, Gone) else item.message
    return message if isinstance(message, Barrier) else None


def read(item: Item) -> tuple[Item, ChannelMessage | None]:
    """Read ``item`` ahead; return its replacement in the queue, and its message if it has one.

    Items of one peer and channel must be read in order. Raises
    :class:`~laminar.errors.ProtocolError`.
    """
    if isinstance(item, Arrived):
        item = ReadAhead(item, item.channel.read(item.frame, ahead=True), consumed=False)
    elif isinstance(item, Local):
        item = ReadAhead(item, item.message, consumed=False)
    return item, None if isinstance(item, Gone) else item.message


def free(item: Item) -> Item:
    """Return the credit of ``item``, which was :func:`read` but is not yet delivered."""
    if not isinstance(item, ReadAhead) or item.consumed:
        return item
    origin = item.item
    if isinstance(origin, Local):
        origin.lane.take(origin.size)
    else:
        channel, frame = origin
        channel.window.consume(len(frame.body) if frame.kind == Kind.DATA else 0)
        channel.session.schedule_credit(channel)
    return item._replace(consumed=True)


def is_free(item: Item) -> bool:
    """Whether the credit of ``item`` has already been returned."""
    return isinstance(item, ReadAhead) and item.consumed


def is_short(item: Item, frame_bytes: int) -> bool:
    """Whether the sender of ``item`` may be waiting for credit for a frame of ``frame_bytes``."""
    if isinstance(item, ReadAhead):
        item = item.item
    if isinstance(item, Arrived):
        # With a budget, either side may hold the sender back before the window is full.
        return item.channel.requested > 0 or item.channel.window.is_short(frame_bytes)
    return isinstance(item, Local) and item.lane.is_short
