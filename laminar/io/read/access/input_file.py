"""An open input file, local or remote, and the fingerprint that identifies its content."""

from __future__ import annotations

import hashlib
import io
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import pyarrow as pa
import xxhash

from laminar.errors import InputError
from laminar.io.read.access.remote_file import Cursor, Held, RemoteFile, changed
from laminar.io.read.plan import Rules, Split
from laminar.io.read.sources import local_path, on_filesystem, reason
from laminar.storage.cloud.conditional_object import Version
from laminar.storage.cloud.conditional_reads import in_read_bucket
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import mark_reached

TAIL_BYTES: Final = 64 << 10
"""The end of a file, which has the footer of most Parquet and Arrow files."""

_PREFIX: Final = " prefix "


class InputFile:
    """A local or remote input file that holds no descriptor. Methods raise ``OSError``.

    With ``prefix_bytes``, it is the start of a local file, to which a program may be appending.
    """

    def __init__(
        self,
        name: str,
        version: Version | None = None,
        *,
        needs_tail: bool = False,
        prefix_bytes: int | None = None,
    ) -> None:
        self._is_prefix = prefix_bytes is not None
        self.name = name
        self.path = local_path(name)
        self.remote: RemoteFile | None = None
        self._tail: bytes | None = None
        self._status: os.stat_result | None = None
        if self.path is None:
            self.remote = RemoteFile(name, version, TAIL_BYTES if needs_tail else 0)
            self.size = self.remote.size
        else:
            self._status = os.stat(self.path)
            self.size = self._status.st_size if prefix_bytes is None else prefix_bytes

    @classmethod
    def planned(cls, split: Split) -> InputFile:
        """The file of ``split``. Call :func:`confirm_reads` before relying on its bytes."""
        mark_reached(split.source)
        file = cls(split.source, _planned_version(split), prefix_bytes=_planned_prefix(split))
        file.check(split)
        return file

    def hold(self, parts: Held) -> None:
        """Use ``parts`` of a remote file for later reads, instead of those of the last call."""
        if self.remote:
            self.remote.hold(parts)

    @property
    def tail(self) -> bytes:
        """The last :data:`TAIL_BYTES`."""
        if self._tail is None:  # cached_property would let one thread read at a time
            self._tail = self.last(TAIL_BYTES)
        return self._tail

    @tail.setter
    def tail(self, data: bytes) -> None:
        self._tail = data

    def last(self, size: int) -> bytes:
        """The last ``size`` bytes of the file, or all of a shorter file."""
        start = max(0, self.size - size)
        if self.remote:
            return self.remote.keep(size, start)
        descriptor = os.open(self.path or "", os.O_RDONLY)
        try:
            return os.pread(descriptor, self.size - start, start)
        finally:
            os.close(descriptor)

    def open(self) -> Any:
        """A ``pyarrow.NativeFile`` with a position of its own."""
        if self.remote:
            cursor: Any = Cursor(self.remote)
            return pa.PythonFile(cursor, "r")
        if self._is_prefix and self._status:
            prefix: Any = _Prefix(self.path or "", self.size)
            if not os.path.samestat(os.fstat(prefix.fileno()), self._status):
                prefix.close()
                raise changed(self.name)
            return pa.PythonFile(prefix, "r")
        return pa.OSFile(self.path or "", "rb")

    def fingerprint(self, rules: Rules = Rules.CURRENT) -> str:
        """A token that changes when the file is replaced or modified.

        It has an object's entity tag, or else the size, the time and a hash of the tail, because
        times are coarse. It has no inode number: mounts of one bucket do not agree on those.
        """
        if self._is_prefix:
            return f"{self.size}{_PREFIX}{xxhash.xxh3_64_hexdigest(self.tail)}"
        if self.remote and self.remote.tag and rules.since_0_4:
            return tagged_fingerprint(self.size, self.remote.tag)
        time_ns = self._status.st_mtime_ns if self._status else modified_ns(self.name)
        if rules.since_0_4:
            return f"{self.size} {time_ns} {xxhash.xxh3_64_hexdigest(self.tail)}"
        tail = hashlib.blake2b(self.tail, digest_size=8).hexdigest()
        return f"{self.size} {time_ns} None {tail}"

    def check(self, split: Split) -> None:
        """Raise :class:`~laminar.errors.InputError` unless it was opened as it was planned."""
        if self.fingerprint(split.rules) != without_scan(split.fingerprint):
            raise changed(self.name)


class _Prefix(io.FileIO):
    """The first bytes of a file, for ``pyarrow.PythonFile``."""

    def __init__(self, path: str, size_bytes: int) -> None:
        super().__init__(path)
        self._size_bytes = size_bytes

    def read(self, size: int | None = -1, /) -> bytes:
        left = max(0, self._size_bytes - self.tell())
        return super().read(left if size is None or size < 0 else min(size, left))

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if whence == os.SEEK_END:
            return super().seek(self._size_bytes + offset)
        return super().seek(offset, whence)


def fingerprint(name: str, rules: Rules = Rules.CURRENT) -> str:
    """See :meth:`InputFile.fingerprint`."""
    return InputFile(name).fingerprint(rules)


def tagged_fingerprint(size: int, tag: str) -> str:
    """The fingerprint of an object with this entity tag."""
    return f"{size} tag {tag}"


def is_of_prefix(planned: str) -> bool:
    """Whether a fingerprint is that of the start of a file that may grow."""
    return _PREFIX in planned


def without_scan(planned: str) -> str:
    """The fingerprint of a file alone, without what its table's deletes and renames add."""
    return planned.partition(" scan ")[0]


def planned_size(split: Split) -> int:
    """The size that the split's whole file had at planning."""
    return int(split.fingerprint.partition(" ")[0])


def check_unchanged(split: Split) -> None:
    """Raise :class:`~laminar.errors.InputError` if the file has changed since planning."""
    with _still_there(split):
        InputFile(split.source, prefix_bytes=_planned_prefix(split)).check(split)


def confirm_reads(splits: Iterable[Split]) -> None:
    """:func:`check_unchanged` for the remote files whose reads were not conditional."""
    unconfirmed = [
        split
        for split in splits
        if local_path(split.source) is None
        if not (_planned_version(split) and in_read_bucket(split.source))
    ]
    if unconfirmed:
        all_results(check_unchanged, unconfirmed)


def whole_file(split: Split) -> bytes:
    """The bytes of a file. Raises what :func:`check_unchanged` raises."""
    with _still_there(split):
        file = InputFile(split.source)
        if file.size != planned_size(split):
            raise changed(split.source)
        data, after = file.last(file.size), InputFile(split.source)
        after.tail = data[-TAIL_BYTES:]
        after.check(split)
    return data


@contextmanager
def _still_there(split: Split) -> Iterator[None]:
    try:
        yield
    except (OSError, EOFError) as error:
        raise InputError(
            f"{split.source}: became unreadable during the run: {reason(error)}"
        ) from error


def modified_ns(name: str) -> int | None:
    """The modification time of a file or an object; None if it is missing."""
    info = on_filesystem(name, lambda files, path: files.get_file_info(path))
    time_ns: int | None = info.mtime_ns
    return time_ns


def _planned_prefix(split: Split) -> int | None:
    return planned_size(split) if is_of_prefix(split.fingerprint) else None


def _planned_version(split: Split) -> Version | None:
    size, has_tag, tag = without_scan(split.fingerprint).partition(" tag ")
    return Version(int(size), tag) if has_tag else None
