"""Unsigned integers of variable length, as in Protocol Buffers, Thrift and Parquet.

Each byte holds seven bits, lowest first. Its high bit says that another byte follows.
"""

from __future__ import annotations

from functools import lru_cache


@lru_cache(maxsize=1024)
def encode_varint(number: int) -> bytes:
    """Encode ``number``, which must not be negative."""
    prefix = bytearray()
    while number > 0x7F:
        prefix.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*prefix, number])


def decode_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the number at ``at`` and the offset after it. Raises ``IndexError`` if truncated."""
    if (byte := data[at]) < 0x80:
        return byte, at + 1
    number = shift = 0
    while (byte := data[at]) & 0x80:
        number |= (byte & 0x7F) << shift
        shift, at = shift + 7, at + 1
    return number | byte << shift, at + 1
