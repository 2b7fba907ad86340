"""Superblock: a few values that are replaced as one, in two copies.

Invariant: what was written is read back, also when one copy is lost. A write goes to both copies,
one after the other, the older one first; so one of them is whole at any time, and when it is the
only one, the other was being written and nobody has been told.

A file that was copied, or came back from a backup, is refused: two of the same identity could each
promise something else.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

import msgspec

from laminar.errors import ConfigError, CorruptObjectError
from laminar.formats import check_version
from laminar.storage.local.disk import Disk

_SIZE: Final = 4096
_MAGIC: Final = b"laminar superblock 1\n"
_HASH_BYTES: Final = 16
_HEADER_BYTES: Final = len(_MAGIC) + _HASH_BYTES + 2


class _Copy(msgspec.Struct, frozen=True, array_like=True):
    name: str
    fingerprint: str
    version: int
    content: bytes


class Superblock:
    """The superblock ``name`` on ``disk``. Errors of the disk are passed on."""

    def __init__(self, disk: Disk, name: str = "superblock") -> None:
        self._disk = disk
        self._versions = {f"{name}-0": 0, f"{name}-1": 0}
        """That of each copy; 0 for one that cannot be relied on."""

    def read(self) -> bytes | None:
        """Return the last content without repairing anything, even if the files were copied."""
        copies = self._copies()
        return copies[-1].content if copies else None

    def open(self, check: Callable[[bytes], None] | None = None) -> bytes | None:
        """Return the last content, if any, and repair a stale copy; ``check`` can reject it first.

        Raises :class:`~laminar.errors.CorruptObjectError` when neither copy is readable or the
        files were copied, and :class:`~laminar.errors.NewerFormatError`.
        """
        copies = self._copies()
        if not copies:
            return None
        content = copies[-1].content
        if check is not None:
            check(content)
        for copy in copies:
            self._check_place(copy)
        if len({*self._versions.values()}) > 1:
            self.write(content)
        return content

    def _copies(self) -> list[_Copy]:
        """The intact copies, oldest first."""
        files = {name: self._disk.read(name) or b"" for name in self._versions}
        copies = []
        for name, data in files.items():
            copy = _decode(data)
            if copy is not None and copy.name == name:
                self._versions[name] = copy.version
                copies.append(copy)
        if not copies:
            for data in files.values():
                if header := re.match(rb"laminar superblock (\d{1,9})\n", data):
                    check_version("superblock", self._disk, int(header[1]), 1)
            if all(data.strip(b"\0") for data in files.values()):
                raise CorruptObjectError(
                    f"neither copy of the superblock in {self._disk} can be read"
                )
        return sorted(copies, key=lambda copy: copy.version)

    def write(self, content: bytes) -> None:
        """Replace what is there, durable on return."""
        version = 1 + max(self._versions.values())
        for name in sorted(self._versions, key=lambda name: self._versions[name]):
            if self._disk.read(name) is None:
                self._disk.replace(name, bytes(_SIZE))
            copy = _Copy(name, self._disk.fingerprint(name), version, content)
            self._disk.write(name, 0, _encode(copy))
            self._disk.sync(name)
            self._versions[name] = version

    def _check_place(self, copy: _Copy) -> None:
        if copy.fingerprint != self._disk.fingerprint(copy.name):
            raise CorruptObjectError(
                f"{self._disk} was copied or restored from a backup, and the original may have "
                "cast votes or acknowledged entries since"
            )


def _encode(copy: _Copy) -> bytes:
    body = msgspec.msgpack.encode(copy)
    checked = len(body).to_bytes(2, "little") + body
    data = _MAGIC + blake2b(checked, digest_size=_HASH_BYTES).digest() + checked
    if len(data) > _SIZE:
        raise ConfigError(f"a superblock has at most {_SIZE} bytes, got {len(data)}")
    return data


def _decode(data: bytes) -> _Copy | None:
    """``None`` when it is not whole."""
    if len(data) < _HEADER_BYTES or not data.startswith(_MAGIC):
        return None
    length = int.from_bytes(data[_HEADER_BYTES - 2 : _HEADER_BYTES], "little")
    checked = data[_HEADER_BYTES - 2 : _HEADER_BYTES + length]
    digest = data[len(_MAGIC) : len(_MAGIC) + _HASH_BYTES]
    if digest != blake2b(checked, digest_size=_HASH_BYTES).digest():
        return None
    return msgspec.msgpack.decode(checked[2:], type=_Copy)
