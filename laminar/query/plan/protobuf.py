"""Protocol Buffers messages by field number; fields that are not changed are kept verbatim."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2

_CACHED_BYTES_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class Message:
    """A sequence of fields, each an integer or bytes. Floating-point fields are not supported."""

    fields: tuple[tuple[int, int | bytes], ...] = ()

    @classmethod
    def of(cls, *fields: tuple[int, int | bytes | str | Message]) -> Message:
        """Build a message; a repeated field is given several times."""
        return cls(tuple((number, _primitive(value)) for number, value in fields))

    @classmethod
    def decode(cls, data: bytes) -> Message:
        """Parse the top level of ``data``. Raises ``ValueError``."""
        fields: list[tuple[int, int | bytes]] = []
        offset = 0
        while offset < len(data):
            tag, offset = _read_varint(data, offset)
            value, offset = _read_varint(data, offset)
            if tag & 7 == _VARINT:
                fields.append((tag >> 3, value))
            elif tag & 7 == _LENGTH_DELIMITED and offset + value <= len(data):
                fields.append((tag >> 3, data[offset : offset + value]))
                offset += value
            else:
                raise ValueError(f"field {tag >> 3} is truncated, or has wire type {tag & 7}")
        return cls(tuple(fields))

    def encode(self) -> bytes:
        """The wire format."""
        parts = []
        for number, value in self.fields:
            if isinstance(value, int):
                parts += [_varint(number << 3 | _VARINT), _varint(value % 2**64)]
            else:
                parts += [_varint(number << 3 | _LENGTH_DELIMITED), _varint(len(value)), value]
        return b"".join(parts)

    def has(self, number: int) -> bool:
        """Whether the field is present."""
        return any(field == number for field, _ in self.fields)

    def integer(self, number: int) -> int:
        """An integer, enum or boolean field as unsigned; 0 if it is absent."""
        return next((v for n, v in self.fields if n == number and isinstance(v, int)), 0)

    def repeated(self, number: int) -> list[bytes]:
        """The encoded values of a field of messages, text or bytes."""
        return [v for n, v in self.fields if n == number and isinstance(v, bytes)]

    def packed(self, number: int) -> list[int]:
        """The values of a repeated field of integers, in either of its encodings."""
        data, offset = b"".join(self.repeated(number)), 0
        values = [v for n, v in self.fields if n == number and isinstance(v, int)]
        while offset < len(data):
            value, offset = _read_varint(data, offset)
            values.append(value)
        return values

    def messages(self, number: int) -> list[Message]:
        """The values of a repeated field of messages."""
        return list(map(_decoded, self.repeated(number)))

    def message(self, number: int) -> Message:
        """A message field; empty if it is absent."""
        return _decoded(b"".join(self.repeated(number)))

    def text(self, number: int) -> str:
        """A text field; empty if it is absent."""
        return b"".join(self.repeated(number)).decode()

    def replace(self, number: int, *values: int | bytes | str | Message) -> Message:
        """This message with other values of a field, or without it."""
        kept = tuple(field for field in self.fields if field[0] != number)
        return Message((*kept, *((number, _primitive(value)) for value in values)))


_decode_cached = lru_cache(maxsize=512)(Message.decode)


def _decoded(data: bytes) -> Message:
    """Planning asks for the same nested messages many times."""
    return _decode_cached(data) if len(data) <= _CACHED_BYTES_MAX else Message.decode(data)


def _primitive(value: int | bytes | str | Message) -> int | bytes:
    return value.encode() if isinstance(value, str | Message) else value


@lru_cache(maxsize=1024)
def _varint(value: int) -> bytes:
    groups = [value >> shift & 0x7F for shift in range(0, max(1, value.bit_length()), 7)]
    return bytes([*(group | 0x80 for group in groups[:-1]), groups[-1]])


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    value = 0
    for count, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, start + count + 1
    raise ValueError("a varint is truncated")
