"""A minimal Protocol Buffers codec that addresses fields by number and needs no schema.

A nested message stays encoded until it is read, so fields that Laminar does not know or change
are kept verbatim::

    message = Message.of((1, "price"), (2, 7))
    message.text(1)                    # "price"
    message.replace(2, 8).integer(2)   # 8
"""

from __future__ import annotations

import dataclasses
from functools import lru_cache
from typing import Final

from laminar.support.varint import decode_varint, encode_varint

# The supported wire types. A field starts with the tag ``number << 3 | wire type``.
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2

_CACHED_BYTES_MAX: Final = 4096


@dataclasses.dataclass(frozen=True, slots=True)
class Message:
    """An immutable message. Floating-point fields are not supported."""

    fields: tuple[tuple[int, int | bytes], ...] = ()
    """The number and the value of each field. A repeated field occurs several times."""
    _nested: dict[int, Message] = dataclasses.field(default_factory=dict, compare=False, repr=False)
    """The nested messages that have been read. That of a scan lists all files of its table."""

    def __reduce__(self) -> tuple[object, ...]:
        return Message, (self.fields,)

    @classmethod
    def of(cls, *fields: tuple[int, int | bytes | str | Message]) -> Message:
        """Build a message from pairs of a field number and a value."""
        return cls(tuple((number, _to_wire_value(value)) for number, value in fields))

    @classmethod
    def decode(cls, data: bytes) -> Message:
        """Parse the top level of ``data``. Raises ``ValueError``."""
        fields: list[tuple[int, int | bytes]] = []
        offset = 0
        while offset < len(data):
            try:
                tag, offset = decode_varint(data, offset)
                value_or_length, offset = decode_varint(data, offset)
            except IndexError:
                raise ValueError("a varint is truncated") from None
            number = tag >> 3
            wire_type = tag & 7
            if wire_type == _VARINT:
                fields.append((number, value_or_length))
                continue
            end = offset + value_or_length
            if wire_type != _LENGTH_DELIMITED or end > len(data):
                raise ValueError(f"field {number} is truncated, or has wire type {wire_type}")
            fields.append((number, data[offset:end]))
            offset = end
        return cls(tuple(fields))

    def encode(self) -> bytes:
        """Serialize the message. Negative integers are written in two's complement."""
        parts = []
        for number, value in self.fields:
            if isinstance(value, int):
                tag = number << 3 | _VARINT
                parts += [encode_varint(tag), encode_varint(value % 2**64)]
            else:
                tag = number << 3 | _LENGTH_DELIMITED
                parts += [encode_varint(tag), encode_varint(len(value)), value]
        return b"".join(parts)

    def has(self, number: int) -> bool:
        """Whether the field with this number is present."""
        return number in dict(self.fields)

    def integer(self, number: int) -> int:
        """Read an integer, enum or boolean field as unsigned; 0 if the field is absent."""
        for field, value in self.fields:
            if field == number and isinstance(value, int):
                return value
        return 0

    def repeated(self, number: int) -> list[bytes]:
        """Read all values of a field of messages, text or bytes, without decoding them."""
        values = []
        for field, value in self.fields:
            if field == number and isinstance(value, bytes):
                values.append(value)
        return values

    def packed(self, number: int) -> list[int]:
        """Read a repeated field of integers, whether or not it has the packed encoding."""
        values = []
        for field, value in self.fields:
            if field == number and isinstance(value, int):
                values.append(value)
        packed_values = b"".join(self.repeated(number))
        offset = 0
        while offset < len(packed_values):
            value, offset = decode_varint(packed_values, offset)
            values.append(value)
        return values

    def messages(self, number: int) -> list[Message]:
        """Read a repeated field of messages."""
        return list(map(_decode_nested, self.repeated(number)))

    def message(self, number: int) -> Message:
        """Read a nested message; empty if the field is absent."""
        if number not in self._nested:
            self._nested[number] = _decode_nested(b"".join(self.repeated(number)))
        return self._nested[number]

    def text(self, number: int) -> str:
        """Read a text field; empty if the field is absent."""
        return b"".join(self.repeated(number)).decode()

    def replace(self, number: int, *values: int | bytes | str | Message) -> Message:
        """Return a copy in which a field has ``values``."""
        fields = [field for field in self.fields if field[0] != number]
        for value in values:
            fields.append((number, _to_wire_value(value)))
        return Message(tuple(fields))

    def without(self, number: int) -> Message:
        """Return a copy without a field, which therefore has its default value."""
        return self.replace(number)


def signed(value: int) -> int:
    """Interpret a decoded integer in two's complement."""
    return value - 2**64 if value >= 2**63 else value


def first_field(data: bytes) -> int:
    """Return the number of a message's first field, even if that is a float; 0 without fields."""
    return decode_varint(data, 0)[0] >> 3 if data else 0


# A wide table has several messages for each column, which must not evict each other.
_decode_cached = lru_cache(maxsize=8192)(Message.decode)


def _decode_nested(data: bytes) -> Message:
    # Planning asks for the same nested messages many times.
    if len(data) <= _CACHED_BYTES_MAX:
        return _decode_cached(data)
    return Message.decode(data)


def _to_wire_value(value: int | bytes | str | Message) -> int | bytes:
    if isinstance(value, str | Message):
        return value.encode()
    return value
