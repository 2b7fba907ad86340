"""Selector: a prefix with the destination and source shard on a shared port. Pure.

::

    magic u8 = 0xE5 | version u8 = 1 | to u16 | from u16        little-endian

It precedes everything else, including TLS and datagram encryption, so that the dispatcher can route
a connection or datagram without parsing it. Traffic from shard 0 to shard 0, and thus between
unsharded nodes, has no selector. No other traffic starts with the magic byte.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import Final

from laminar.errors import ProtocolError

SELECTOR: Final = struct.Struct("<BBHH")
MAGIC: Final = b"\xe5"
VERSION: Final = 1


def encode_selector(to: int, source: int = 0) -> bytes:
    """The prefix of a connection or datagram; empty if both shards are 0."""
    return SELECTOR.pack(MAGIC[0], VERSION, to, source) if to or source else b""


def decode_selector(data: bytes) -> tuple[int, int]:
    """Return the destination and source shard.

    Raises :class:`~laminar.errors.ProtocolError` for another version.
    """
    _, version, to, source = SELECTOR.unpack(data)
    if version != VERSION:
        raise ProtocolError(
            "version", f"unsupported shard selector version {version}, expected {VERSION}"
        )
    return to, source


def split_datagram(datagram: bytes) -> tuple[int, int, bytes]:
    """Return the destination shard, source shard and payload of ``datagram``.

    A datagram with an invalid selector goes unchanged to shard 0, which rejects and counts it.
    """
    if datagram[:1] == MAGIC and len(datagram) >= SELECTOR.size:
        with suppress(ProtocolError):
            return *decode_selector(datagram[: SELECTOR.size]), datagram[SELECTOR.size :]
    return 0, 0, datagram
