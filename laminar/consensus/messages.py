"""Messages between the replicas of a log, and their codec.

Invariant: whatever is lost, repeated, late or out of order does no harm.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from laminar.consensus.entries import Entry
from laminar.consensus.membership import Membership, ReplicaId
from laminar.errors import ProtocolError

Number = Annotated[int, Meta(ge=0)]


class VoteRequest(msgspec.Struct, frozen=True, tag="v", array_like=True, gc=False):
    """Asks for a vote in ``term``."""

    term: Number
    last_index: Number
    last_term: Number
    """The end of the candidate's log."""
    trial: bool = False
    """Whether it only asks if it would get one (pre-vote). Nobody's term changes by that."""
    handed_over: bool = False
    """Whether the leader has resigned and wants this election: nobody follows it any more."""


class VoteReply(msgspec.Struct, frozen=True, tag="V", array_like=True, gc=False):
    """The answer to a :class:`VoteRequest`."""

    term: Number
    """That of the request when granted, otherwise the voter's."""
    granted: bool
    trial: bool = False


class AppendRequest(msgspec.Struct, frozen=True, tag="a", array_like=True, gc=False):
    """Entries from the leader of ``term``; without any, a sign of life."""

    term: Number
    previous_index: Number
    previous_term: Number
    """The entry in front of them."""
    commit: Number
    """Up to where the log is committed."""
    round: Number
    """Answers repeat it: so the leader knows who still followed it at a later time than this.

    0 without entries: only tells what is committed, and is not answered.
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
    """Up to where the logs are equal, durably; when not accepted, where they may be."""
    round: Number = 0


class SnapshotRequest(msgspec.Struct, frozen=True, tag="s", array_like=True, gc=False):
    """A part of a snapshot, for a replica that lacks what the leader has compacted."""

    term: Number
    index: Number
    index_term: Number
    membership: Membership
    size: Number
    """Of the whole state,"""
    offset: Number
    """and where in it this part is."""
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
    """The sender belongs to no cluster yet, and looks for one."""


class JoinReply(msgspec.Struct, frozen=True, tag="J", array_like=True, gc=False):
    """There is one already, or now."""

    cluster: str
    membership: Membership
    """Whom to listen to at first."""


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
    """A message with those whom it concerns."""

    cluster: str
    """The sender's; empty for none."""
    sender: ReplicaId
    recipient: ReplicaId | None
    """``None``: whatever replica is on the node."""
    message: Message | JoinRequest | JoinReply
    supported_version: int = 1
    """The newest cluster version that the sender supports."""
    cluster_version: int = 1
    """The cluster version in the sender's log."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Envelope)


def encode(envelope: Envelope) -> bytes:
    """MessagePack."""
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
