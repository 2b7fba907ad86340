"""An object in a bucket, read by ranges. Each request is retried, with current credentials."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar

from laminar.errors import InputError
from laminar.io.read.sources import locate
from laminar.storage.cloud.retries import with_retries

T = TypeVar("T")
R = TypeVar("R")

REQUESTS_AT_ONCE: Final = 8
GAP_BYTES_MAX: Final = 256 << 10
"""Reading a gap of this size between two ranges takes less time than another request."""

REQUEST_BYTES_MAX: Final = 4 << 20
HEAD_BYTES: Final = 128 << 10


def changed(name: str) -> InputError:
    """The error for a file that is not the one that was planned."""
    return InputError(
        f"{name}: changed since the run began: retry when the input is no longer being written"
    )


class RemoteFile:
    """Its methods raise ``OSError``, or the error of :func:`changed`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._file: Any = with_retries(name, self._open)
        self.size, self.tag = _version(self._file)
        """The entity tag is empty if the store has none."""
        self._kept: list[tuple[int, bytes]] = []
        self._prefetched: list[tuple[int, bytes]] = []

    def read_at(self, size: int, offset: int) -> bytes:
        """Fewer than ``size`` bytes only at the end of the file."""
        parts, stop = [], min(self.size, offset + size)
        while offset < stop:
            held = (*self._prefetched, *self._kept)
            start, data = next((it for it in held if 0 <= offset - it[0] < len(it[1])), (0, b""))
            if not data:
                end = min(
                    (at for at, known in held if offset < at < stop <= at + len(known)),
                    default=stop,
                )
                start, data = offset, self._request(range(offset, end))
            parts.append(data[offset - start : stop - start])
            offset += len(parts[-1])
        return b"".join(parts)

    def keep(self, size: int, offset: int) -> bytes:
        """Like :meth:`read_at`, for bytes that will be read again."""
        data = self.read_at(size, offset)
        if (offset, data) not in self._kept:
            self._kept.append((offset, data))
        return data

    def prefetch(self, ranges: Iterable[range]) -> None:
        """Hold these ranges instead of those of the last call."""
        self._prefetched = []
        self._prefetched = list(self.fetch(ranges))

    def fetch(self, ranges: Iterable[range]) -> Iterator[tuple[int, bytes]]:
        """Offsets and bytes that cover ``ranges``, which are read side by side."""
        return side_by_side(
            lambda it: (it.start, self.read_at(len(it), it.start)), requests(ranges)
        )

    def _open(self) -> Any:
        filesystem, path = locate(self.name, retries=False)
        return filesystem.open_input_file(path)

    def _request(self, wanted: range) -> bytes:
        files = [self._file]

        def attempt() -> bytes:
            file = files.pop() if files else self._open()
            if _version(file) != (self.size, self.tag):
                raise changed(self.name)
            data: bytes = file.read_at(len(wanted), wanted.start)
            if len(data) < len(wanted):
                raise EOFError("the response is incomplete")
            self._file = file
            return data

        return with_retries(self.name, attempt)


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
    for one in sorted(ranges, key=lambda it: it.start):
        if joined and one.start <= joined[-1].stop + GAP_BYTES_MAX:
            joined[-1] = range(joined[-1].start, max(joined[-1].stop, one.stop))
        else:
            joined.append(one)
    return [
        range(start, min(one.stop, start + REQUEST_BYTES_MAX))
        for one in joined
        for start in one[::REQUEST_BYTES_MAX]
    ]


def side_by_side(call: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """``map``, with at most :data:`REQUESTS_AT_ONCE` results that are not consumed yet."""
    with ThreadPoolExecutor(REQUESTS_AT_ONCE) as threads:
        started: deque[Future[R]] = deque()
        for item in items:
            if len(started) == REQUESTS_AT_ONCE:
                yield started.popleft().result()
            started.append(threads.submit(call, item))
        while started:
            yield started.popleft().result()


def _version(file: Any) -> tuple[int, str]:
    """From the answer to the request that opened it."""
    tags = (value for key, value in file.metadata().items() if key.lower() == "etag")
    return file.size(), next(tags, b"").decode().strip('"')
