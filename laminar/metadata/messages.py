"""Messages between those who use the metadata store and the voters that keep it; their codec.

Invariant: whatever is lost, repeated or late does no harm. Who gets no answer asks again.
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
    """Asks for some of the keys that start with ``prefix``, behind ``after``."""

    prefix: str
    after: str = ""


class Page(msgspec.Struct, frozen=True, tag="P", array_like=True, gc=False):
    """Keys as they were at ``revision``."""

    revision: int
    items: dict[str, Item]
    more: bool = False


class Follow(msgspec.Struct, frozen=True, tag="F", array_like=True, gc=False):
    """Asks for what has changed after a revision; the answer may wait until something has."""

    prefix: str
    after: int
    waits: bool = True


class News(msgspec.Struct, frozen=True, tag="N", array_like=True, gc=False):
    """What has changed up to ``revision``."""

    revision: int
    updates: list[Update] | None
    """``None`` when that is forgotten."""


class Renew(msgspec.Struct, frozen=True, tag="r", array_like=True, gc=False):
    """Says that the holder of a lease lives."""

    lease: int


class AskStatus(msgspec.Struct, frozen=True, tag="Q", array_like=True, gc=False):
    """Asks the leader what it knows of the voters."""


class SetVoter(msgspec.Struct, frozen=True, tag="V", array_like=True, gc=False):
    """Asks for ``node`` to vote, or not to."""

    node: NodeId
    votes: bool


class NotLeading(msgspec.Struct, frozen=True, tag="L", array_like=True, gc=False):
    """Somebody else has to be asked, or nobody can answer now."""

    leader: NodeId | None


Question: TypeAlias = Get | Scan | Follow | Renew | Begin | Transaction | Grant | End
LeaderQuestion: TypeAlias = Question | AskStatus | SetVoter
Answer: TypeAlias = Page | News | Done | Conflict | Refused | NotLeading | ConsensusStatistics

_T = TypeVar("_T")

_encoder = msgspec.msgpack.Encoder()
_questions = msgspec.msgpack.Decoder(tuple[int, LeaderQuestion])
_answers = msgspec.msgpack.Decoder(tuple[int, Answer])


def encode(number: int, message: LeaderQuestion | Answer) -> bytes:
    """MessagePack. The answer has the number of the question."""
    return _encoder.encode((number, message))


def decode_question(peer: str, data: bytes) -> tuple[int, LeaderQuestion]:
    """The inverse of :func:`encode`.

    Raises :class:`~laminar.errors.ProtocolError` for anything else.
    """
    return _decode(peer, data, _questions)


def decode_answer(peer: str, data: bytes) -> tuple[int, Answer]:
    """As :func:`decode_question` does."""
    return _decode(peer, data, _answers)


def _decode(peer: str, data: bytes, decoder: msgspec.msgpack.Decoder[_T]) -> _T:
    try:
        return decoder.decode(data)
    except msgspec.MsgspecError as error:
        detail = f"{peer} sent a malformed message: {error}"
        raise ProtocolError("metadata", detail, peer=peer) from error
