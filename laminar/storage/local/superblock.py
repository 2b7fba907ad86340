"""Superblock: a small record that is replaced atomically and stored in two copies.

Invariant: a completed write is read back, even if one copy is lost. A write updates both copies in
sequence, the older one first, so one is always intact. If a crash leaves only one intact, the other
was being written, and that write was never acknowledged.

A file that was copied or restored from a backup is rejected: two nodes with the same identity could
make conflicting promises.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

import msgspec

from laminar.errors import ConfigError, CorruptObjectError
from laminar.storage.local.disk import Disk
from laminar.support.format_versions import check_header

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
    """The superblock on ``disk``. Disk errors propagate."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._versions = {"superblock-0": 0, "superblock-1": 0}
        """The version of each copy; 0 if it is missing or invalid."""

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
                check_header("superblock", self._disk, data, 1)
            if all(data.strip(b"\0") for data in files.values()):
                raise CorruptObjectError(
                    f"neither copy of the superblock in {self._disk} can be read"
                )
        return sorted(copies, key=lambda copy: copy.version)

    def write(self, content: bytes) -> None:
        """Replace the content, durable on return."""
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
    """Decode a copy; ``None`` if it is torn or corrupt."""
    if len(data) < _HEADER_BYTES or not data.startswith(_MAGIC):
        return None
    length = int.from_bytes(data[_HEADER_BYTES - 2 : _HEADER_BYTES], "little")
    checked = data[_HEADER_BYTES - 2 : _HEADER_BYTES + length]
    digest = data[len(_MAGIC) : len(_MAGIC) + _HASH_BYTES]
    if digest != blake2b(checked, digest_size=_HASH_BYTES).digest():
        return None
    return msgspec.msgpack.decode(checked[2:], type=_Copy)
