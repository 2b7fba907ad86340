"""Selector: says which of the processes that share a port is meant, and which one speaks. Pure.

::

    magic u8 = 0xE5 | version u8 = 1 | to u16 | from u16        little-endian

It comes before everything else, TLS and seals included, so that whoever listens can pass on a
connection or a datagram without understanding it. What is from process 0 to process 0 has none:
that is every node without shards. Nothing else that nodes send begins with the magic byte.
"""

from __future__ import annotations

import struct
from typing import Final

from laminar.errors import ProtocolError

SELECTOR: Final = struct.Struct("<BBHH")
MAGIC: Final = b"\xe5"
VERSION: Final = 1


def encode_selector(to: int, source: int = 0) -> bytes:
    """What goes before a connection or datagram; nothing between two processes 0."""
    return SELECTOR.pack(MAGIC[0], VERSION, to, source) if to or source else b""


def decode_selector(data: bytes) -> tuple[int, int]:
    """Who is meant, and who speaks.

    Raises :class:`~laminar.errors.ProtocolError` for another version.
    """
    _, version, to, source = SELECTOR.unpack(data)
    if version != VERSION:
        raise ProtocolError(
            "version", f"unsupported shard selector version {version}, expected {VERSION}"
        )
    return to, source


def split_datagram(datagram: bytes) -> tuple[int, int, bytes]:
    """Who is meant by ``datagram``, who speaks, and what it says.

    One whose selector cannot be read is for process 0, as it is: that one refuses and counts it.
    """
    if datagram[:1] == MAGIC and len(datagram) >= SELECTOR.size:
        try:
            return *decode_selector(datagram[: SELECTOR.size]), datagram[SELECTOR.size :]
        except ProtocolError:
            pass
    return 0, 0, datagram
