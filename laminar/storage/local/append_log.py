"""Append log: a file of hash-chained records.

Invariant: a synced record is read back unchanged, or the log is rejected. Only a tail that may
never have been synced is truncated.

::

    page 0    header: magic, format, a random salt that seeds the hash chain
    page 1, 2 marks, written alternately: the synced length of the file, and a checksum
    page 3 …  records: length, hash of (previous hash, length, content), content

A mark is written after the records before it are synced, and becomes durable with the next sync at
the latest. An unreadable record before a mark is therefore corrupt; one after it is a torn write.
"""

from __future__ import annotations

import secrets
import struct
import zlib
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final

from laminar.errors import CorruptObjectError
from laminar.storage.local.disk import Disk
from laminar.support.format_versions import check_header

PAGE: Final = 4096
START: Final = 3 * PAGE
"""The offset of the first record."""

_MAGIC: Final = b"laminar append log 1\n"
_MARK: Final = struct.Struct("<QI")
"""Offset, and the checksum of its first eight bytes."""
_LENGTH: Final = struct.Struct("<I")
_HASH_BYTES: Final = 16
_PREFIX_BYTES: Final = _LENGTH.size + _HASH_BYTES


class AppendLog:
    """The log in the file ``name`` of ``disk``. Disk errors propagate."""

    def __init__(self, disk: Disk, name: str) -> None:
        self.bytes = 0
        """Size of the file."""
        self._disk, self._name = disk, name
        self._hash = b""
        self._slot = 1
        """The page of the newest mark."""

    def read(self) -> list[bytes]:
        """Return all complete records without modifying the file; raises as :meth:`open` does."""
        return self._scan()[0]

    def open(self, check: Callable[[list[bytes]], None] | None = None) -> list[bytes]:
        """Read all records and truncate a torn tail; ``check`` can reject the records first.

        Raises :class:`~laminar.errors.CorruptObjectError` for any other damage, and
        :class:`~laminar.errors.NewerFormatError`.
        """
        records, data, end = self._scan()
        if check is not None:
            check(records)
        if end < len(data):
            self._disk.replace(self._name, data[:end])
        else:
            self._disk.sync(self._name)  # a killed process may not have synced its last write
        self.bytes = end
        self._mark()
        return records

    def _scan(self) -> tuple[list[bytes], bytes, int]:
        """The complete records, the file's content, and the offset at which the records end."""
        data = self._disk.read(self._name)
        if data is None:
            raise CorruptObjectError(f"{self._where} is missing")
        check_header("append log", self._where, data, 1)
        if len(data) < START or not data.startswith(_MAGIC):
            raise CorruptObjectError(f"{self._where} has an invalid header")
        synced, self._slot = max((_decode_mark(data, slot), slot) for slot in (1, 2))
        if not synced:
            raise CorruptObjectError(f"{self._where} has no valid synced length")
        records, self._hash, end = _read_records(data)
        if end < synced:
            raise CorruptObjectError(
                f"{self._where} is damaged at byte {end:,}, after {len(records)} records: "
                f"{synced - end:,} synced bytes are unreadable"
            )
        return records, data, end

    def create(self, records: Iterable[bytes]) -> None:
        """Replace the log with a new one that holds ``records``; durable on return."""
        header = _MAGIC + secrets.token_bytes(_HASH_BYTES)
        content, last = _encode_records(_first_hash(header), records)
        end = START + len(content)
        mark = _encode_mark(end).ljust(PAGE, b"\0")
        self._disk.replace(self._name, b"".join((header.ljust(PAGE, b"\0"), mark, mark, content)))
        self._hash, self.bytes = last, end

    def append(self, records: Iterable[bytes]) -> None:
        """Append ``records``, durable on return.

        The call can be retried after any :class:`~laminar.errors.StoreError` except
        :class:`~laminar.errors.NotDurableError`.
        """
        content, last = _encode_records(self._hash, records)
        self._disk.write(self._name, self.bytes, content)
        self._disk.sync(self._name)
        self._hash = last
        self.bytes += len(content)
        self._mark()

    def _mark(self) -> None:
        """Record the synced length. The mark itself need not be synced yet."""
        self._slot = 3 - self._slot  # alternate, because a crash may tear the mark being written
        self._disk.write(self._name, PAGE * self._slot, _encode_mark(self.bytes))

    @property
    def _where(self) -> str:
        return f"the log {self._disk}/{self._name}"


def _first_hash(header: bytes) -> bytes:
    return blake2b(header, digest_size=_HASH_BYTES).digest()


def _encode_records(previous: bytes, records: Iterable[bytes]) -> tuple[bytes, bytes]:
    """Encode ``records``, chained to the hash ``previous``; return the bytes and the last hash."""
    parts = []
    for record in records:
        length = _LENGTH.pack(len(record))
        previous = _next_hash(previous, length, record)
        parts += [length, previous, record]
    return b"".join(parts), previous


def _next_hash(previous: bytes, length: bytes, record: bytes | memoryview) -> bytes:
    hashed = blake2b(previous + length, digest_size=_HASH_BYTES)
    hashed.update(record)
    return hashed.digest()


def _read_records(data: bytes) -> tuple[list[bytes], bytes, int]:
    """Return the records before the first invalid one, the last hash, and their end offset."""
    last, at = _first_hash(data[: len(_MAGIC) + _HASH_BYTES]), START
    records = []
    while at + _PREFIX_BYTES <= len(data):
        length = data[at : at + _LENGTH.size]
        start = at + _PREFIX_BYTES
        end = start + _LENGTH.unpack(length)[0]
        if end > len(data):
            break
        record = data[start:end]
        found = _next_hash(last, length, record)
        if found != data[at + _LENGTH.size : start]:
            break
        records.append(record)
        last, at = found, end
    return records, last, at


def _encode_mark(offset: int) -> bytes:
    return _MARK.pack(offset, zlib.crc32(offset.to_bytes(8, "little")))


def _decode_mark(data: bytes, slot: int) -> int:
    """The synced length in a mark; 0 if the mark is invalid."""
    offset, checksum = _MARK.unpack_from(data, slot * PAGE)
    return offset if checksum == zlib.crc32(offset.to_bytes(8, "little")) else 0
