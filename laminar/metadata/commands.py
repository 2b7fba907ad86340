"""Commands of the metadata store in the replicated log, and their results."""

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
    """The sequence number, which deduplicates retries in the log."""
    answered: int
    """The client no longer needs the results up to this sequence number."""
    changes: dict[str, bytes | None]
    when: dict[str, int]
    lease: int = 0
    bytes_max: int = 0
    """The store's size limit. It is part of the command so that all replicas decide alike."""


class Grant(msgspec.Struct, frozen=True, tag="g", array_like=True, gc=False):
    """Grant a lease."""

    duration_s: float


class End(msgspec.Struct, frozen=True, tag="e", array_like=True, gc=False):
    """Revoke leases, and delete their keys."""

    leases: tuple[int, ...]


Command: TypeAlias = Begin | Transaction | Grant | End


class Done(msgspec.Struct, frozen=True, tag="D", array_like=True, gc=False):
    """The command succeeded."""

    number: int = 0
    """The session id, lease id or revision, depending on the command."""


class Conflict(msgspec.Struct, frozen=True, tag="C", array_like=True, gc=False):
    """A condition failed: ``key`` is at ``revision``."""

    key: str
    revision: int


class Refused(msgspec.Struct, frozen=True, tag="R", array_like=True, gc=False):
    """The request was rejected and had no effect."""

    reason: str
    """``session`` or ``lease`` (not found), ``full``, or ``late`` (the client no longer waits).

    For a voter change, an error message.
    """


Result: TypeAlias = Done | Conflict | Refused

_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Encode ``command`` as a versioned MessagePack record."""
    return COMMAND_FORMAT.encode(command)


def decode_command(data: bytes) -> Command:
    """The inverse of :func:`encode_command`."""
    COMMAND_FORMAT.check(data, "the replicated log")
    return _decoder.decode(data)
