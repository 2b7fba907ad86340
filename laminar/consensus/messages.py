"""Messages between the replicas of a log, and their codec.

Invariant: messages can safely be lost, duplicated, delayed or reordered.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from laminar.consensus.entries import Entry
from laminar.consensus.membership import ReplicaId, ReplicaSet
from laminar.errors import ProtocolError

Number = Annotated[int, Meta(ge=0)]


class VoteRequest(msgspec.Struct, frozen=True, tag="v", array_like=True, gc=False):
    """Asks for a vote in ``term``."""

    term: Number
    last_index: Number
    last_term: Number
    """The end of the candidate's log."""
    trial: bool = False
    """Whether this is a pre-vote, which changes no replica's term."""
    handed_over: bool = False
    """Whether this is a leadership transfer: the leader has stepped down, so its lease is void."""


class VoteReply(msgspec.Struct, frozen=True, tag="V", array_like=True, gc=False):
    """The answer to a :class:`VoteRequest`."""

    term: Number
    """The request's term if granted, otherwise the voter's."""
    granted: bool
    trial: bool = False


class AppendRequest(msgspec.Struct, frozen=True, tag="a", array_like=True, gc=False):
    """Entries from the leader of ``term``; without any, a heartbeat."""

    term: Number
    previous_index: Number
    previous_term: Number
    """The entry that precedes ``entries``."""
    commit: Number
    """The leader's commit index."""
    round: Number
    """Echoed in the reply, which proves that the follower still followed after the round began.

    A request with round 0 and no entries only carries the commit index, and is not acknowledged.
    """
    entries: tuple[Entry, ...] = ()

    def __post_init__(self) -> None:
        for index, entry in enumerate(self.entries, self.previous_index + 1):
            if entry.index != index:
                raise ValueError(f"found entry {entry.index} at index {index}")


class AppendReply(msgspec.Struct, frozen=True, tag="A", array_like=True, gc=False):
    """The answer to an :class:`AppendRequest`, or to the last :class:`SnapshotRequest`."""

    term: Number
    accepted: bool
    index: Number
    """The durable match index; if rejected, the highest index at which the logs may match."""
    round: Number = 0


class SnapshotRequest(msgspec.Struct, frozen=True, tag="s", array_like=True, gc=False):
    """A snapshot chunk, for a replica that needs entries the leader has compacted."""

    term: Number
    index: Number
    index_term: Number
    membership: ReplicaSet
    size: Number
    """The size of the whole state."""
    offset: Number
    """The offset of this chunk in the state."""
    part: bytes


class SnapshotReply(msgspec.Struct, frozen=True, tag="S", array_like=True, gc=False):
    """How much of the snapshot at ``index`` has arrived."""

    term: Number
    index: Number
    offset: Number


class HandOver(msgspec.Struct, frozen=True, tag="h", array_like=True, gc=False):
    """The leader of ``term`` has resigned, and the recipient is to be elected next."""

    term: Number


class JoinRequest(msgspec.Struct, frozen=True, tag="j", array_like=True, gc=False):
    """A request to join a cluster, or to become one of its voters."""


class JoinReply(msgspec.Struct, frozen=True, tag="J", array_like=True, gc=False):
    """The cluster to join, existing or just bootstrapped."""

    cluster: str
    membership: ReplicaSet
    """The initial membership of the joining replica."""


Message: TypeAlias = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | SnapshotRequest
    | SnapshotReply
    | HandOver
)


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message with its cluster, sender and recipient."""

    cluster: str
    """The sender's cluster id; empty if it has none."""
    sender: ReplicaId
    recipient: ReplicaId | None
    """``None`` addresses any replica on the node."""
    message: Message | JoinRequest | JoinReply
    supported_version: int = 1
    """The newest cluster version that the sender supports. Only peers of 0.7.0 read it."""
    cluster_version: int = 1
    """The cluster version in the sender's log. Only peers of 0.7.0 read it."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Envelope)


def encode(envelope: Envelope) -> bytes:
    """Encode ``envelope`` as MessagePack."""
    return _encoder.encode(envelope)


def decode(peer: str, data: bytes) -> Envelope:
    """The inverse of :func:`encode`.

    Raises :class:`~laminar.errors.ProtocolError` for anything else.
    """
    try:
        return _decoder.decode(data)
    except msgspec.MsgspecError as error:
        detail = f"{peer} sent a malformed message: {error}"
        raise ProtocolError("consensus", detail, peer=peer) from error
