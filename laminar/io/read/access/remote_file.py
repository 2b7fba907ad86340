"""An object in a bucket, read by ranges. Each request is retried, with current credentials."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any, Final, TypeAlias

from laminar.errors import InputError
from laminar.io.read.sources import locate
from laminar.storage.cloud.conditional_object import ConditionalObject, Version
from laminar.storage.cloud.conditional_reads import conditional_object
from laminar.storage.cloud.failures import by_words
from laminar.storage.cloud.gcs_object import check_not_transcoded
from laminar.storage.cloud.request_threads import side_by_side
from laminar.storage.cloud.retries import with_retries
from laminar.support.task_clock import waiting_for_store

Data: TypeAlias = bytes | memoryview
Held: TypeAlias = list[tuple[int, Data]]
"""Parts of a file in memory, with their offsets."""

GAP_BYTES_MAX: Final = 256 << 10
"""Reading a gap of this size between two ranges takes less time than another request."""

REQUEST_BYTES: Final = 4 << 20
HEAD_BYTES: Final = 128 << 10


def changed(name: str) -> InputError:
    """The error for a file that is not the one that was planned."""
    return InputError(
        f"{name}: changed since the run began: retry when the input is no longer being written"
    )


class RemoteFile:
    """One version of an object. Methods raise ``OSError``, or the error of :func:`changed`.

    Without a ``version``, a request finds the current one, and may bring ``tail_bytes`` with it.
    """

    def __init__(self, name: str, version: Version | None = None, tail_bytes: int = 0) -> None:
        self.name = name
        self._file: Any = None
        self._object: ConditionalObject | None = None
        self._kept: Held = []
        self._prefetched: Held = []
        self._version = version or with_retries(name, lambda: self._find_version(tail_bytes))
        self.size, self.tag = self._version

    def read_at(self, size: int, offset: int) -> bytes:
        """Read ``size`` bytes at ``offset``; fewer only at the end of the file."""
        return b"".join(self._parts(size, offset))

    def _parts(self, size: int, offset: int) -> list[Data]:
        parts, stop = [], min(self.size, offset + size)
        while offset < stop:
            start, data = self._part_at(offset, stop)
            parts.append(data[offset - start : stop - start])
            offset += len(parts[-1])
        return parts

    def _part_at(self, offset: int, stop: int) -> tuple[int, Data]:
        """The held part with the byte at ``offset``, or else a new one from there to ``stop``."""
        end = stop
        for start, data in (*self._prefetched, *self._kept):
            if start <= offset < start + len(data):
                return start, data
            if offset < start < stop <= start + len(data):  # it has the rest
                end = min(end, start)
        return offset, self._request(range(offset, end))

    def keep(self, size: int, offset: int) -> bytes:
        """Like :meth:`read_at`, for bytes that will be read again."""
        data = self.read_at(size, offset)
        if (offset, data) not in self._kept:
            self._kept.append((offset, data))
        return data

    def hold(self, parts: Held) -> None:
        """Hold ``parts`` instead of earlier ones, unless those are the whole file."""
        if sum(len(data) for _, data in self._prefetched[:1]) < self.size:
            self._prefetched = parts

    def prefetch(self, ranges: Iterable[range]) -> None:
        """Hold these ranges too."""
        missing = (wanted for wanted in requests(ranges) if not self.holds(wanted))
        with waiting_for_store():
            self._prefetched = [*self._prefetched, *self.fetch(missing)]

    def holds(self, wanted: range) -> bool:
        """Whether one part in memory has all of ``wanted``."""
        held = (*self._prefetched, *self._kept)
        return any(
            start <= wanted.start and wanted.stop <= start + len(data) for start, data in held
        )

    def fetch(self, ranges: Iterable[range]) -> Iterator[tuple[int, Data]]:
        """Offsets and bytes that cover ``ranges``, which are read side by side."""

        def part(wanted: range) -> tuple[int, Data]:
            parts = self._parts(len(wanted), wanted.start)
            return wanted.start, parts[0] if len(parts) == 1 else b"".join(parts)

        joined = requests(ranges)
        return side_by_side(part, joined) if len(joined) > 1 else map(part, joined)

    def _find_version(self, tail_bytes: int) -> Version:
        if (found := conditional_object(self.name)) is None:
            self._file = self._open()
            return _version(self.name, self._file)
        try:
            if tail_bytes and (response := found.tail(tail_bytes)):
                version, tail = response
                self._kept.append((version.size - len(tail), bytes(tail)))
                return version
        except OSError as error:
            if by_words(error):  # otherwise the object may be empty, and then has no range
                raise
        return found.version()

    def _open(self) -> Any:
        filesystem, path = locate(self.name)
        return filesystem.open_input_file(path)

    def _request(self, wanted: range) -> Data:
        known = [self._object]  # a retry gets current credentials

        def attempt() -> Data:
            found = self._object = (known.pop() if known else None) or conditional_object(self.name)
            data = found.read(wanted, self._version) if found else self._read_with_arrow(wanted)
            if data is None:
                raise changed(self.name)
            if len(data) < len(wanted):
                self._file = None
                raise EOFError("the response is incomplete")
            return data

        return with_retries(self.name, attempt)

    def _read_with_arrow(self, wanted: range) -> bytes | None:
        file = self._file = self._file or self._open()
        if _version(self.name, file) != self._version:
            return None
        try:
            data: bytes = file.read_at(len(wanted), wanted.start)
        except OSError:
            self._file = None  # its credentials may have expired
            raise
        return data


class Cursor:
    """A position in a :class:`RemoteFile`, for ``pyarrow.PythonFile``."""

    def __init__(self, file: RemoteFile) -> None:
        self._file, self._position, self.closed = file, 0, False

    def read(self, size: int = -1) -> bytes:
        """See ``io.RawIOBase``."""
        if self._position == 0 and size < HEAD_BYTES:  # a header is read in many small steps
            self._file.keep(HEAD_BYTES, 0)
        data = self._file.read_at(self._file.size if size < 0 else size, self._position)
        self._position += len(data)
        return data

    def seek(self, offset: int, whence: int = 0) -> int:
        """See ``io.IOBase``."""
        self._position = (0, self._position, self._file.size)[whence] + offset
        return self._position

    def tell(self) -> int:
        """See ``io.IOBase``."""
        return self._position

    def close(self) -> None:
        """The file stays open."""
        self.closed = True


def requests(ranges: Iterable[range]) -> list[range]:
    """Near ranges are joined, and long ones are divided."""
    joined: list[range] = []
    for byte_range in sorted(ranges, key=lambda span: span.start):
        if joined and byte_range.start <= joined[-1].stop + GAP_BYTES_MAX:
            joined[-1] = range(joined[-1].start, max(joined[-1].stop, byte_range.stop))
        else:
            joined.append(byte_range)
    return [part for whole in joined for part in _divided(whole)]


def _divided(whole: range) -> list[range]:
    count = max(1, round(len(whole) / REQUEST_BYTES))
    ends = (whole.start + len(whole) * number // count for number in range(count + 1))
    return [range(start, stop) for start, stop in pairwise(ends) if stop > start]


def _version(name: str, file: Any) -> Version:
    """An object's size and entity tag, from the response to the request that opened it."""
    metadata = {
        key.lower(): value.decode(errors="replace") for key, value in file.metadata().items()
    }
    if "generation" in metadata:  # only Google has generations
        check_not_transcoded(name, metadata.get("content-encoding"), metadata.get("cache-control"))
    return Version(file.size(), metadata.get("etag", "").strip('"'))
