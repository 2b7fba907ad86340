"""Commands of the metadata store in the replicated log, and what they come to."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from laminar.consensus.record_format import RecordFormat

COMMAND_FORMAT: Final = RecordFormat("metadata command", 1)


class Begin(msgspec.Struct, frozen=True, tag="b", array_like=True, gc=False):
    """Begin a session, in which transactions are numbered."""

    first_revision: int
    """The first revision of an empty store, in microseconds since 1970, so that a store that is
    created again does not reuse revisions."""


class Transaction(msgspec.Struct, frozen=True, tag="t", array_like=True):
    """See :meth:`~laminar.metadata.store.MetadataStore.commit`."""

    session: int
    number: int
    """However often it is in the log, it is done once."""
    answered: int
    """Nobody waits for those up to this one any more."""
    changes: dict[str, bytes | None]
    when: dict[str, int]
    lease: int = 0
    bytes_max: int = 0
    """The store does not grow beyond this. It is here since all have to decide the same."""


class Grant(msgspec.Struct, frozen=True, tag="g", array_like=True, gc=False):
    """Begin a lease."""

    duration_s: float


class End(msgspec.Struct, frozen=True, tag="e", array_like=True, gc=False):
    """End leases, and delete what hangs on them."""

    leases: tuple[int, ...]


Command: TypeAlias = Begin | Transaction | Grant | End


class Done(msgspec.Struct, frozen=True, tag="D", array_like=True, gc=False):
    """It is done."""

    number: int = 0
    """That of the session, of the lease, or the revision."""


class Conflict(msgspec.Struct, frozen=True, tag="C", array_like=True, gc=False):
    """``key`` has another revision, this one."""

    key: str
    revision: int


class Refused(msgspec.Struct, frozen=True, tag="R", array_like=True, gc=False):
    """Nothing was done."""

    reason: str
    """``session`` or ``lease``: there is no such one; ``full``; ``late``: nobody waits for it. For
    a change of the voters, a sentence."""


Result: TypeAlias = Done | Conflict | Refused

_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """MessagePack."""
    return COMMAND_FORMAT.encode(command)


def decode_command(data: bytes) -> Command:
    """The inverse of :func:`encode_command`."""
    COMMAND_FORMAT.check(data, "the replicated log")
    return _decoder.decode(data)
