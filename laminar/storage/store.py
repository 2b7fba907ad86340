"""The object store interface: objects are created once, atomically, and are immutable.

The first writer of a name wins: of two concurrent writers, one gets
:class:`~laminar.errors.AlreadyExistsError`. A decision log needs nothing more, so there are no
locks or leases. ``laminar.testing.storage.STORE_CHECKS`` test this contract.

Calls block; async code must run them in a thread.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias

import pyarrow as pa

from laminar.errors import AlreadyExistsError, ConfigError, CorruptObjectError

Data: TypeAlias = bytes | bytearray | memoryview | pa.Buffer

NAME_LENGTH_MAX: Final = 900
PART_LENGTH_MAX: Final = 200
_PART: Final = re.compile(r"[A-Za-z0-9_=+@,-][A-Za-z0-9_=+@,.-]*", re.ASCII)


class Store(Protocol):
    """Immutable objects with ``/``-separated names; see :func:`check_name`.

    Methods raise :class:`~laminar.errors.StoreError`, naming the object, on failure, and
    :class:`~laminar.errors.ConfigError` for an invalid name.
    """

    def create(self, name: str, data: Data | Sequence[Data]) -> None:
        """Store ``data`` as ``name``, durable on return.

        Raises :class:`~laminar.errors.AlreadyExistsError` if ``name`` has different content. After
        any other error the write may have been applied, or may still be. Retrying is safe, because
        identical content succeeds. Competing writers must therefore write distinct content, such as
        a unique id.
        """

    def read(self, name: str, start: int = 0, size: int | None = None) -> pa.Buffer:
        """Read ``size`` bytes (at least one) of ``name`` from ``start``; by default to the end.

        Data that has been read is durable. Raises :class:`~laminar.errors.NotFoundError`, or
        :class:`~laminar.errors.CorruptObjectError` if the object is too short.
        """

    def names(self, prefix: str = "") -> list[str]:
        """List the names that start with ``prefix``, sorted. It need not end at a ``/``."""

    def delete(self, name: str) -> None:
        """Delete ``name`` if it exists."""


def check_name(name: str) -> str:
    """Raise :class:`~laminar.errors.ConfigError` unless ``name`` is valid in every store.

    A valid name is one or more ``/``-separated parts of ASCII letters, digits and ``_=+@,.-``, none
    of which starts with a dot. Returns ``name``.
    """
    parts = name.split("/")
    if len(name) > NAME_LENGTH_MAX or max(map(len, parts)) > PART_LENGTH_MAX:
        raise ConfigError(
            f"the name {name[:80]!r}… is too long for a stored object: at most {NAME_LENGTH_MAX} "
            f"characters, and {PART_LENGTH_MAX} between two slashes"
        )
    if not is_name(name):
        raise ConfigError(
            f"{name!r} is not a valid object name: use letters, digits and _=+@,.- in parts "
            "joined by /, none of which is empty or starts with a dot"
        )
    return name


def is_name(name: str) -> bool:
    """Whether :func:`check_name` accepts ``name``, ignoring its length."""
    return all(map(_PART.fullmatch, name.split("/")))


def parts_of(data: Data | Sequence[Data]) -> Sequence[Data]:
    """The buffers that ``data`` consists of."""
    return [data] if isinstance(data, Data) else data


def check_same(name: str, there: pa.Buffer, data: Data | Sequence[Data]) -> None:
    """Raise :class:`~laminar.errors.AlreadyExistsError` unless ``name`` holds just ``data``."""
    # Arrow's bytes are signed, so those above 127 would compare as different.
    if memoryview(there).cast("B") != b"".join(parts_of(data)):
        raise AlreadyExistsError(f"{name} already exists with different content")


def checksum(data: Data | Sequence[Data]) -> int:
    """The CRC-32 of the concatenated buffers of ``data``."""
    value = 0
    for part in parts_of(data):
        value = zlib.crc32(part, value)
    return value


def verify(name: str, data: Data, expected: int) -> None:
    """Raise :class:`~laminar.errors.CorruptObjectError` unless ``data`` has that checksum."""
    found = checksum(data)
    if found != expected:
        raise CorruptObjectError(
            f"{name} is corrupt: its {len(data):,} bytes have the checksum {found:08x}, "
            f"not {expected:08x}"
        )
