"""Codec of gossip messages: MessagePack, within a size.

A :class:`~.messages.Message` is a map with names of one letter, and all within it are arrays. What
is empty is left out. Where a message would be too small to be answered it has zeros as ``p``.

What arrives may come from anybody. Nothing is allocated beyond the size of the datagram, and
what is wrong in any field is a :class:`~laminar.errors.ProtocolError`, with the reason
``version`` or ``malformed``.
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
"""Of a message without anything in it."""
HEARTBEATS_OVERHEAD_BYTES: Final = 1 + _NUMBER_BYTES_MAX + 3 + 2 + TAG_BYTES
"""Of heartbeats beside half a byte for each."""
DIGEST_BYTES_MAX: Final = 1 + NODE_BYTES_MAX + 4 * _NUMBER_BYTES_MAX
ITEM_OVERHEAD_BYTES: Final = 1 + 3 + _NUMBER_BYTES_MAX + 3 + _NUMBER_BYTES_MAX
"""Of an item beside its key and its value."""
_PADDING_OVERHEAD_BYTES: Final = 2 + 3

Part: TypeAlias = Digest | Forgotten | Hint | Heartbeats
_FIELDS: Final = {Digest: "d", Delta: "u", Forgotten: "g", Hint: "s", Heartbeats: "b"}


def delta_overhead_bytes(node: str) -> int:
    """Of a delta of that node, beside its items."""
    return 1 + 2 + len(node) + 4 * _NUMBER_BYTES_MAX + 3


class MessageWriter:
    """Fills one message up to a size."""

    def __init__(self, kind: Kind, own: Digest, limit_bytes: int) -> None:
        """Raises :class:`~laminar.errors.ConfigError` when not even the own digest fits."""
        self.free_bytes = limit_bytes - BASE_BYTES
        """How much room is left."""
        self.leaves_out_own = False
        """Whether heartbeats stand for the own digest, if that is the only one."""
        self._kind = kind
        self._parts: dict[str, list[Raw]] = {name: [] for name in _FIELDS.values()}
        self._limit_bytes = limit_bytes
        self._size_min = 0
        if not self.add(own):
            raise ConfigError(f"{limit_bytes} bytes are too few for a gossip message")

    @property
    def says_more(self) -> bool:
        """Whether there is anything in it beside the own digest."""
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
        """Add as many of its first items as fit; return the rest of it, ``None`` if that is none.

        What is left out is left out of the versions that the added part says to hold, too.
        """
        room = self.free_bytes - delta_overhead_bytes(delta.node)
        items: list[Raw] = []
        for item in delta.items:
            packed = Raw(encode(item if item.ttl_ms is not None else item[:3]))
            if len(packed) > room:
                break
            room -= len(packed)
            items.append(packed)
        if room < 0 or (delta.items and not items):
            return delta
        part, rest = delta, None
        if len(items) < len(delta.items):
            part, rest = delta.split(len(items))
        body = Raw(encode((*part[:-1], items)))
        self.free_bytes -= len(body)
        self._parts[_FIELDS[Delta]].append(body)
        return rest

    def pad(self, size_bytes: int) -> None:
        """Let the message have about that size at least, if the limit allows."""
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
    """The message that ``payload`` holds.

    Raises :class:`~laminar.errors.ProtocolError` when it holds none.
    """
    try:
        message = _decoder.decode(payload)
    except (MsgspecError, ValueError, RecursionError) as error:
        raise ProtocolError(_reason(payload), f"no gossip: {error!s:.200}") from error
    if not message.digests and message.heartbeats is None:
        raise ProtocolError("malformed", "the sender's own digest is missing")
    for delta in message.deltas:
        versions = [delta.start, *(item.version for item in delta.items)]
        if versions != sorted(set(versions)) or not delta.start < delta.end >= versions[-1]:
            raise ProtocolError("malformed", f"versions {versions!r:.100} up to {delta.end}")
    return message


def _reason(payload: bytes) -> str:
    """Why ``payload`` cannot be read."""
    try:
        return "malformed" if _version_decoder.decode(payload).v == VERSION else "version"
    except (MsgspecError, ValueError, RecursionError):
        return "malformed"
