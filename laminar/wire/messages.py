"""The messages exchanged between a sender and a receiver.

``Data``, ``Barrier``, ``Watermark`` and ``End`` belong to a channel and arrive in the order they
were sent. The others belong to the connection: users see ``Close``, which reports a graceful
disconnect, and the rest make up the handshake.

Treat messages as immutable. Channel messages are not declared frozen because that makes
construction four times as slow, which matters for small messages. Handshake messages are untrusted
input, so their types declare every constraint that :mod:`.control` checks.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Final, TypeAlias

import pyarrow as pa
from msgspec import Meta, Struct

from laminar.config import KEYS_MAX
from laminar.errors import ArgumentError
from laminar.model import NODE_ID_LENGTH_MAX, BarrierFlags, CheckpointBarrier, Incarnation, NodeId
from laminar.security.keyring import KEY_ID_BYTES

DEFAULT_CHANNEL = "default"

CLUSTER_NAME_LENGTH_MAX: Final = 128
NONCE_BYTES: Final = 32
PROOF_BYTES: Final = 32


@dataclass(slots=True, unsafe_hash=True)
class Data:
    """A batch of rows on a channel."""

    batch: pa.RecordBatch
    channel: str = DEFAULT_CHANNEL


@dataclass(slots=True, unsafe_hash=True)
class Barrier:
    """A checkpoint barrier, ordered after all earlier messages on the channel."""

    barrier: CheckpointBarrier
    channel: str = DEFAULT_CHANNEL

    def __post_init__(self) -> None:
        if not isinstance(self.barrier, CheckpointBarrier):
            raise TypeError(
                f"a barrier must be a CheckpointBarrier(checkpoint_id), got {self.barrier!r}"
            )

    @property
    def is_last(self) -> bool:
        """Whether the barrier has the flag ``STOP``, which a job sets once its sources are read."""
        return BarrierFlags.STOP in BarrierFlags(self.barrier.flags)


@dataclass(slots=True, unsafe_hash=True)
class Watermark:
    """No row with an event time below ``timestamp`` (signed 64-bit) follows on the channel."""

    timestamp: int
    channel: str = DEFAULT_CHANNEL

    def __post_init__(self) -> None:
        if not hasattr(self.timestamp, "__index__"):
            raise ArgumentError(
                "a watermark's timestamp must be a whole number, such as microseconds since 1970, "
                f"got {type(self.timestamp).__name__}"
            )


class Idle(Watermark):
    """The sender does not hold back an exchange's watermark until it sends a watermark again.

    The timestamp is the lowest one, so the message is also true as a plain watermark.
    """

    __slots__ = ()

    def __init__(self, channel: str = DEFAULT_CHANNEL) -> None:
        super().__init__(-(2**63), channel)


@dataclass(slots=True, unsafe_hash=True)
class End:
    """End-of-stream: the last message on the channel."""

    channel: str = DEFAULT_CHANNEL


@dataclass(frozen=True, slots=True)
class Close:
    """The peer closed the connection gracefully."""

    reason: str


class Purpose(IntEnum):
    """What a connection is for."""

    DATA = 0
    BUS = 1
    """Messages of the control bus, both ways."""
    PROBE = 2
    """A single status request; starts no session."""
    FETCH = 3
    """Requests for retained output, each followed by its response. The reader need be no node."""


Unsigned: TypeAlias = Annotated[int, Meta(ge=0)]
"""An unsigned 64-bit integer; MessagePack enforces the upper bound."""
Positive: TypeAlias = Annotated[int, Meta(ge=1)]
Name: TypeAlias = Annotated[NodeId, Meta(pattern=rf"^[!-~]{{1,{NODE_ID_LENGTH_MAX}}}\Z")]
Nonce: TypeAlias = Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
KeyId: TypeAlias = Annotated[bytes, Meta(min_length=KEY_ID_BYTES, max_length=KEY_ID_BYTES)]
KeyProof: TypeAlias = Annotated[bytes, Meta(min_length=PROOF_BYTES, max_length=PROOF_BYTES)]


class Hello(Struct, frozen=True, omit_defaults=True, rename={"key_ids": "keys"}):
    """First frame of a connection, from the side that dials."""

    cluster: Annotated[str, Meta(min_length=1, max_length=CLUSTER_NAME_LENGTH_MAX)]
    node: Name
    incarnation: Annotated[Incarnation, Meta(ge=0)]
    round: Positive
    """Number of this connection within the session; a newer one supersedes an older one."""
    nonce: Nonce = b""
    """Random bytes of this connection; empty without keys."""
    key_ids: Annotated[tuple[KeyId, ...], Meta(min_length=1, max_length=KEYS_MAX)] = ()
    """The keys that the sender has, in order of preference."""
    purpose: Purpose = Purpose.DATA
    session: Positive = 1
    """The round that began this session; the sender has abandoned all earlier sessions."""

    def __post_init__(self) -> None:
        if bool(self.nonce) != bool(self.key_ids):
            raise ValueError("a nonce and keys must be sent together")


class Challenge(Struct, frozen=True, rename={"key_id": "key"}):
    """The answer to a ``Hello`` with keys: the receiver has one of them, and asks for proof."""

    node: Name
    nonce: Nonce
    """Random bytes of this connection."""
    key_id: KeyId
    """The key that both are to use."""
    proof: KeyProof
    """Proof that the receiver has the key."""


class Proof(Struct, frozen=True):
    """The answer to a ``Challenge``: the sender has the key too."""

    proof: KeyProof


class Welcome(
    Struct,
    frozen=True,
    omit_defaults=True,
    rename={"window_bytes": "window", "control_frames": "control", "exclusive_bytes": "exclusive"},
):
    """The answer to ``Hello``, or to ``Proof``: the connection is open."""

    node: Name
    incarnation: Annotated[Incarnation, Meta(ge=0)]
    window_bytes: Positive
    """The receiver's window per channel, in bytes of data."""
    control_frames: Positive
    """The receiver's limit on unconsumed control frames per channel."""
    since: Positive
    """The round in which the receiver's side of the session began. With the incarnation, it tells
    the sender whether the receiver still has the frames that it received earlier."""
    channels: Mapping[str, tuple[Unsigned, Unsigned]]
    """The last received and last consumed sequence numbers of each channel of this session."""
    exclusive_bytes: Unsigned = 0
    """What a channel may have in flight without a grant; 0 if it needs no grants."""


class EndSummary(Struct, frozen=True, omit_defaults=True, rename={"input_incarnation": "input"}):
    """The body of an exchange's END frame."""

    rows: Unsigned
    """The rows that were sent on the channel."""
    input_incarnation: Unsigned
    """The incarnation of the receiving node from which the sending one has input; 0 for none."""
    partial: bool = False
    """Whether the sender omitted rows, because the receiving node had stopped receiving."""


ChannelMessage: TypeAlias = Data | Barrier | Watermark | End
"""What a user sends."""

Message: TypeAlias = ChannelMessage | Close
"""What a user receives."""
