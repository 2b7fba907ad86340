"""Codec of the control frames' bodies: MessagePack, checked by the types in :mod:`.messages`.

The input is untrusted: a missing, mistyped or out-of-range field raises
:class:`~laminar.errors.ProtocolError` with the reason ``control``. Unknown fields are ignored.
"""

from __future__ import annotations

import operator
import struct
from collections.abc import Callable, Mapping
from typing import Annotated, Final, TypeVar

import msgpack
import msgspec
from msgspec import Meta

from laminar.errors import ConfigError, ProtocolError
from laminar.model import BarrierFlags, CheckpointBarrier, CheckpointId, Epoch
from laminar.wire.frames import HEADER, Kind
from laminar.wire.messages import Challenge, Close, EndSummary, Hello, Proof, Unsigned, Welcome

CHANNEL_NAME_BYTES_MAX = 128
CLOSE_REASON_LENGTH_MAX = 512
FINGERPRINT_NAMES_MAX = 128
REFUSED = "the channel was refused: "
"""Begins the reason of a STOP for a channel that never had a consumer. Part of the protocol."""
U64_MAX = 2**64 - 1

TIMESTAMP = struct.Struct("<q")
"""Body of a WATERMARK frame."""

_WATERMARK_FRAME = struct.Struct(HEADER.format + TIMESTAMP.format.lstrip("<"))
_BARRIER_FLAGS_MAX: Final = int(BarrierFlags.SAVEPOINT | BarrierFlags.STOP)

T = TypeVar("T")


class _Channel(msgspec.Struct, omit_defaults=True):
    """The body of an OPEN and of a RESET frame."""

    name: Annotated[str, Meta(min_length=1)]
    failure: Annotated[str, Meta(max_length=CLOSE_REASON_LENGTH_MAX)] = ""
    """RESET only: why the sender's exchange failed."""

    def __post_init__(self) -> None:
        check_channel_name(self.name)


_Short = Annotated[str, Meta(max_length=128)]


class _Fingerprint(msgspec.Struct):
    """The body of a FINGERPRINT frame."""

    values: Annotated[dict[_Short, _Short], Meta(max_length=FINGERPRINT_NAMES_MAX)]


class _Barrier(msgspec.Struct):
    """The body of a BARRIER frame."""

    id: Unsigned
    epoch: Unsigned
    flags: Annotated[int, Meta(ge=0, le=_BARRIER_FLAGS_MAX)]
    last: Unsigned
    """Sequence number of the frame before it on the channel."""


class _Close(msgspec.Struct):
    """The body of a CLOSE and of a STOP frame."""

    reason: Annotated[str, Meta(max_length=CLOSE_REASON_LENGTH_MAX)]


def decoder(kind: type[T]) -> Callable[[bytes], T]:
    """Return a function that decodes and validates a ``kind`` produced by :func:`encode`."""

    def decode(body: bytes) -> T:
        try:
            return msgspec.convert(msgpack.unpackb(body), kind)
        except (msgspec.MsgspecError, TypeError, ValueError, RecursionError) as error:
            name = kind.__name__.lstrip("_")
            raise ProtocolError("control", f"{name}: {error!s:.200}") from error

    return decode


def encode(message: object) -> bytes:
    """Encode ``message`` as the body of the frame of the same name."""
    plain = msgspec.to_builtins(message, builtin_types=(bytes,))
    packed: bytes = msgpack.packb(plain, buf_size=256)  # it grows; the default maps fresh pages
    return packed


decode_hello: Final = decoder(Hello)
decode_challenge: Final = decoder(Challenge)
decode_end: Final = decoder(EndSummary)
decode_proof: Final = decoder(Proof)
decode_welcome: Final = decoder(Welcome)
_decode_fingerprint: Final = decoder(_Fingerprint)
_decode_channel: Final = decoder(_Channel)
_decode_barrier: Final = decoder(_Barrier)
_decode_close: Final = decoder(_Close)


def encode_fingerprint(values: Mapping[str, str]) -> bytes:
    """The body of a FINGERPRINT frame."""
    return encode(_Fingerprint(dict(values)))


def decode_fingerprint(body: bytes) -> dict[str, str]:
    """The inverse of :func:`encode_fingerprint`."""
    return _decode_fingerprint(body).values


def check_channel_name(name: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` when a channel cannot have that name."""
    if not isinstance(name, str):
        raise ConfigError(f"a channel's name must be a string, got {name!r}")
    try:
        size = len(name.encode())
    except UnicodeEncodeError as error:
        raise ConfigError(f"a channel's name must be Unicode text, got {name!r}") from error
    if not 1 <= size <= CHANNEL_NAME_BYTES_MAX:
        raise ConfigError(
            f"a channel's name must have 1 to {CHANNEL_NAME_BYTES_MAX} bytes as UTF-8, got {size}"
        )


def encode_channel_name(name: str) -> bytes:
    """The body of an OPEN frame."""
    return encode({"name": name})


def decode_channel_name(body: bytes) -> str:
    """The inverse of :func:`encode_channel_name`."""
    return _decode_channel(body).name


def encode_reset(name: str, failure: str) -> bytes:
    """The body of a RESET frame; a long ``failure`` is truncated."""
    return encode(_Channel(name, failure[:CLOSE_REASON_LENGTH_MAX]))


def decode_reset(body: bytes) -> tuple[str, str]:
    """The inverse of :func:`encode_reset`."""
    found = _decode_channel(body)
    return found.name, found.failure


def encode_close(close: Close) -> bytes:
    """The body of a CLOSE frame; a long reason is cut."""
    return encode(_Close(close.reason[:CLOSE_REASON_LENGTH_MAX]))


def decode_close(body: bytes) -> Close:
    """The inverse of :func:`encode_close`."""
    return Close(_decode_close(body).reason)


def encode_barrier(barrier: CheckpointBarrier, last_sequence: int) -> bytes:
    """``last_sequence`` is that of the frame before the barrier on the channel.

    Raises :class:`~laminar.errors.ConfigError` when a number is not unsigned 64-bit or a
    flag unknown.
    """
    number = _index("a barrier's checkpoint_id", barrier.checkpoint_id)
    epoch = _index("a barrier's epoch", barrier.epoch)
    flags = int(barrier.flags)
    if flags & ~_BARRIER_FLAGS_MAX:
        raise ConfigError(f"unknown barrier flags {flags:#x}")
    return encode(_Barrier(number, epoch, flags, last_sequence))


def decode_barrier(body: bytes) -> tuple[CheckpointBarrier, int]:
    """The barrier and the sequence number of the frame before it on the channel."""
    found = _decode_barrier(body)
    flags = BarrierFlags(found.flags)
    return CheckpointBarrier(CheckpointId(found.id), Epoch(found.epoch), flags), found.last


def encode_watermark(timestamp: int, channel: int, sequence: int, flags: int = 0) -> bytes:
    """A whole WATERMARK frame, in one step because there may be very many of them.

    Raises :class:`~laminar.errors.ConfigError` when it is not a signed 64-bit integer.
    """
    try:
        return _WATERMARK_FRAME.pack(
            TIMESTAMP.size, Kind.WATERMARK, flags, channel, sequence, timestamp
        )
    except struct.error as error:
        raise ConfigError(f"a watermark must be a signed 64-bit integer: {timestamp!r}") from error


def decode_timestamp(body: bytes) -> int:
    """The body of a WATERMARK frame."""
    try:
        return TIMESTAMP.unpack(body)[0]  # type: ignore[no-any-return]
    except struct.error as error:
        raise ProtocolError("control", f"Watermark of {len(body)} bytes") from error


def _index(what: str, value: int) -> int:
    """Convert a caller's integer of any type to ``int``, and check its range."""
    try:
        number = operator.index(value)
    except TypeError as error:
        raise ConfigError(f"{what} must be an integer, got {value!r}") from error
    if not 0 <= number <= U64_MAX:
        raise ConfigError(f"{what} must be an integer from 0 to {U64_MAX}, got {value!r}")
    return number
