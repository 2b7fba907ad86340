"""Messages between metadata clients and the voters, and their codec.

Invariant: messages can safely be lost, duplicated or delayed. A client that gets no response
retries.
"""

from __future__ import annotations

from typing import TypeAlias, TypeVar

import msgspec

from laminar.consensus.statistics import ConsensusStatistics
from laminar.errors import ProtocolError
from laminar.metadata.commands import Begin, Conflict, Done, End, Grant, Refused, Transaction
from laminar.metadata.store import Item, Update
from laminar.model import NodeId


class Get(msgspec.Struct, frozen=True, tag="G", array_like=True, gc=False):
    """Asks for one key."""

    key: str


class Scan(msgspec.Struct, frozen=True, tag="S", array_like=True, gc=False):
    """Asks for a page of the keys that start with ``prefix`` and sort after ``after``."""

    prefix: str
    after: str = ""


class Page(msgspec.Struct, frozen=True, tag="P", array_like=True, gc=False):
    """Keys as they were at ``revision``."""

    revision: int
    items: dict[str, Item]
    more: bool = False


class Follow(msgspec.Struct, frozen=True, tag="F", array_like=True, gc=False):
    """Asks for the changes after a revision; with ``waits``, a long poll."""

    prefix: str
    after: int
    waits: bool = True


class Changes(msgspec.Struct, frozen=True, tag="N", array_like=True, gc=False):
    """The changes up to ``revision``."""

    revision: int
    updates: list[Update] | None
    """``None`` if they are no longer in the history."""


class Renew(msgspec.Struct, frozen=True, tag="r", array_like=True, gc=False):
    """Renews a lease."""

    lease: int


class GetStatus(msgspec.Struct, frozen=True, tag="Q", array_like=True, gc=False):
    """Asks for the leader's view of the voters."""


class SetVoter(msgspec.Struct, frozen=True, tag="V", array_like=True, gc=False):
    """Adds or removes ``node`` as a voter."""

    node: NodeId
    votes: bool


class NotLeading(msgspec.Struct, frozen=True, tag="L", array_like=True, gc=False):
    """The recipient cannot serve as the leader; ``leader`` is a redirect, if known."""

    leader: NodeId | None


Request: TypeAlias = Get | Scan | Follow | Renew | Begin | Transaction | Grant | End
LeaderRequest: TypeAlias = Request | GetStatus | SetVoter
Answer: TypeAlias = Page | Changes | Done | Conflict | Refused | NotLeading | ConsensusStatistics

_T = TypeVar("_T")

_encoder = msgspec.msgpack.Encoder()
_requests = msgspec.msgpack.Decoder(tuple[int, LeaderRequest])
_answers = msgspec.msgpack.Decoder(tuple[int, Answer])


def encode(number: int, message: LeaderRequest | Answer) -> bytes:
    """Encode as MessagePack. A response carries the ``number`` of its request."""
    return _encoder.encode((number, message))


def decode_request(peer: str, data: bytes) -> tuple[int, LeaderRequest]:
    """The inverse of :func:`encode`.

    Raises :class:`~laminar.errors.ProtocolError` for anything else.
    """
    return _decode(peer, data, _requests)


def decode_answer(peer: str, data: bytes) -> tuple[int, Answer]:
    """Like :func:`decode_request`, for a response."""
    return _decode(peer, data, _answers)


def _decode(peer: str, data: bytes, decoder: msgspec.msgpack.Decoder[_T]) -> _T:
    try:
        return decoder.decode(data)
    except msgspec.MsgspecError as error:
        detail = f"{peer} sent a malformed message: {error}"
        raise ProtocolError("metadata", detail, peer=peer) from error
