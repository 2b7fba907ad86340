"""Gossip message codec: MessagePack, with a size limit.

A :class:`~.messages.Message` is a map with one-letter keys; nested structures are arrays. Empty
fields are omitted. A message too small to be answered is padded with zeros in ``p``.

Input is untrusted. Allocation is bounded by the size of the datagram, and any invalid field raises
:class:`~laminar.errors.ProtocolError` with the reason ``version`` or ``malformed``.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import MsgspecError, Raw, Struct
from msgspec.msgpack import Decoder, encode

from laminar.cluster.gossip.messages import (
    TAG_BYTES,
    VERSION,
    Delta,
    Digest,
    Forgotten,
    Heartbeats,
    Hint,
    Kind,
    Message,
)
from laminar.errors import ConfigError, ProtocolError

NODE_BYTES_MAX: Final = 2 + 128
_NUMBER_BYTES_MAX: Final = 9
BASE_BYTES: Final = 1 + 2 * 3 + 4 * 5 + 2
"""Size of an empty message."""
HEARTBEATS_OVERHEAD_BYTES: Final = 1 + _NUMBER_BYTES_MAX + 3 + 2 + TAG_BYTES
"""Overhead of the heartbeats field, excluding the half byte per node."""
DIGEST_BYTES_MAX: Final = 1 + NODE_BYTES_MAX + 4 * _NUMBER_BYTES_MAX
ITEM_OVERHEAD_BYTES: Final = 1 + 3 + _NUMBER_BYTES_MAX + 3 + _NUMBER_BYTES_MAX
"""Overhead of an item, excluding its key and value."""
_PADDING_OVERHEAD_BYTES: Final = 2 + 3

Part: TypeAlias = Digest | Forgotten | Hint | Heartbeats
_FIELDS: Final = {Digest: "d", Delta: "u", Forgotten: "g", Hint: "s", Heartbeats: "b"}


def delta_overhead_bytes(node: str) -> int:
    """Overhead of a delta for ``node``, excluding its items."""
    return 1 + 2 + len(node) + 4 * _NUMBER_BYTES_MAX + 3


class MessageWriter:
    """Builds one message within a size limit."""

    def __init__(self, kind: Kind, own: Digest, limit_bytes: int) -> None:
        """Raises :class:`~laminar.errors.ConfigError` when even the local digest does not fit."""
        self.free_bytes = limit_bytes - BASE_BYTES
        """Remaining capacity."""
        self.leaves_out_own = False
        """Whether to omit the local digest if it is the only one and heartbeats are included."""
        self._kind = kind
        self._parts: dict[str, list[Raw]] = {name: [] for name in _FIELDS.values()}
        self._limit_bytes = limit_bytes
        self._size_min = 0
        if not self.add(own):
            raise ConfigError(f"{limit_bytes} bytes are too few for a gossip message")

    @property
    def has_payload(self) -> bool:
        """Whether the message contains more than the local digest."""
        return sum(map(len, self._parts.values())) > 1

    def add(self, part: Part) -> bool:
        """Add ``part`` if it fits, and return whether it does."""
        packed = Raw(encode(part))
        if len(packed) > self.free_bytes:
            return False
        self.free_bytes -= len(packed)
        self._parts[_FIELDS[type(part)]].append(packed)
        return True

    def add_delta(self, delta: Delta) -> Delta | None:
        """Add the leading items that fit; return the remainder, or ``None`` if all fit.

        The version range of the added part covers only the items that it contains.
        """
        available = self.free_bytes - delta_overhead_bytes(delta.node)
        items: list[Raw] = []
        for item in delta.items:
            packed = Raw(encode(item if item.ttl_ms is not None else item[:3]))
            if len(packed) > available:
                break
            available -= len(packed)
            items.append(packed)
        if available < 0 or (delta.items and not items):
            return delta
        part, rest = delta, None
        if len(items) < len(delta.items):
            part, rest = delta.split(len(items))
        body = Raw(encode((*part[:-1], items)))
        self.free_bytes -= len(body)
        self._parts[_FIELDS[Delta]].append(body)
        return rest

    def pad(self, size_bytes: int) -> None:
        """Pad the message to about ``size_bytes``, within the limit."""
        self._size_min = min(size_bytes, self._limit_bytes)

    def finish(self) -> bytes:
        """The message's bytes, no more than the limit."""
        fields: dict[str, object] = {"v": VERSION, "k": self._kind}
        fields |= {name: parts for name, parts in self._parts.items() if parts}
        if heartbeats := self._parts["b"]:
            fields["b"] = heartbeats[0]
            if self.leaves_out_own and len(self._parts["d"]) == 1:
                del fields["d"]
        payload = encode(fields)
        missing = self._size_min - len(payload) - _PADDING_OVERHEAD_BYTES
        return encode({**fields, "p": bytes(missing)}) if missing > 0 else payload


class _Version(Struct):
    v: int = VERSION


_decoder: Final = Decoder(Message)
_version_decoder: Final = Decoder(_Version)


def decode(payload: bytes) -> Message:
    """Decode ``payload``.

    Raises :class:`~laminar.errors.ProtocolError` when it is not a valid message.
    """
    try:
        message = _decoder.decode(payload)
    except (MsgspecError, ValueError, RecursionError) as error:
        raise ProtocolError(_reason(payload), f"invalid gossip message: {error!s:.200}") from error
    if not message.digests and message.heartbeats is None:
        raise ProtocolError("malformed", "the sender's own digest is missing")
    for delta in message.deltas:
        versions = [delta.start, *(item.version for item in delta.items)]
        if versions != sorted(set(versions)) or not delta.start < delta.end >= versions[-1]:
            raise ProtocolError("malformed", f"versions {versions!r:.100} up to {delta.end}")
    return message


def _reason(payload: bytes) -> str:
    try:
        return "malformed" if _version_decoder.decode(payload).v == VERSION else "version"
    except (MsgspecError, ValueError, RecursionError):
        return "malformed"
