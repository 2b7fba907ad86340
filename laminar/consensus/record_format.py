"""Versioned MessagePack records of the control plane.

A record is an array whose last element is an extension value that holds the format version, so a
reader finds the version without knowing the layout. Laminar 0.1.0 ignores trailing elements and
writes none; its records have version 1.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from laminar.errors import CorruptObjectError
from laminar.support.format_versions import check_version

_MARKER: Final = b"\xd4V"
"""Header of a one-byte extension value of type ``V``."""

_elements = msgspec.msgpack.Decoder(list[msgspec.Raw])


@dataclass(frozen=True, slots=True)
class RecordFormat:
    """A stored format, and the version of it that this release writes."""

    name: str
    version: int

    def encode(self, record: msgspec.Struct) -> bytes:
        """Encode an ``array_like`` struct and append the version."""
        elements = _elements.decode(msgspec.msgpack.encode(record))
        return msgspec.msgpack.encode([*elements, msgspec.Raw(_MARKER + bytes([self.version]))])

    def check(self, data: bytes, where: object) -> None:
        """Raise :class:`~laminar.errors.NewerFormatError` if a newer release wrote ``data``."""
        try:
            last = memoryview(_elements.decode(data)[-1])
        except (msgspec.MsgspecError, IndexError) as error:
            raise CorruptObjectError(f"{where} has an invalid {self.name}: {error}") from error
        if last[:-1] == memoryview(_MARKER):
            check_version(self.name, where, last[-1], self.version)
