"""Sinks for a worker's files: the staging folder, or uploads to a bucket.

Invariant: no file is visible to readers before the driver publishes it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from threading import BoundedSemaphore
from typing import IO, Any, Final, Protocol, TypeVar

import pyarrow as pa

from laminar.errors import OutputError, StoreError
from laminar.io.location import display_name
from laminar.io.naming import STAGED
from laminar.io.read.access.input_file import fingerprint
from laminar.io.read.plan import Rules, without_inode
from laminar.io.read.sources import reason
from laminar.io.target import File, receipt_of, upload_of
from laminar.storage.cloud.bucket import Bucket, Upload, part_sizes
from laminar.storage.cloud.buckets import open_bucket
from laminar.support.durable import start_writeback, sync_file, sync_folder
from laminar.support.task_clock import waiting_for_store

T = TypeVar("T")

SYNC_THREADS: Final = 8
"""Concurrent syncs let the disk schedule its writes; serial ones would leave it idle."""

WRITEBACK_BYTES: Final = 1 << 20
"""Smaller writes would fragment the file."""

UPLOAD_THREADS: Final = 8
"""One connection rarely exceeds 100 MB/s, and is latency-bound for small files."""

WAITING_MAX: Final = 2 * UPLOAD_THREADS
"""The writer blocks once this many requests are in flight or queued."""


class PartFile(Protocol):
    """A file that is being written. ``str()`` gives its name for messages."""

    def open(self) -> Any:
        """Open a sink that Arrow can write to; the caller closes it."""

    def appended(self, sink: Any) -> None:
        """Called with the open sink after each row group, so that storing it can begin."""

    def finish(self) -> int:
        """Finish the closed file; returns its size in bytes. Durable once it has a receipt."""


class PartFiles(Protocol):
    """All files that a worker writes."""

    scratch: Path | None
    """The folder for spill files; None for the system's temporary directory."""

    def create(self, name: str) -> PartFile:
        """Create a file."""

    def receipts(self, names: Iterable[str]) -> Mapping[str, str]:
        """Wait until finished files are durable; see :class:`~laminar.io.target.File`.

        Raises :class:`~laminar.errors.OutputError`.
        """

    def lost(self, files: Sequence[File]) -> list[File]:
        """The files of an earlier run that can no longer be published."""


def part_files(place: Path | str, spill_dirs: Sequence[Path] = ()) -> PartFiles:
    """The files in a folder or a bucket. Their writers use the first of ``spill_dirs``, if any."""
    files = FolderFiles(place, STAGED) if isinstance(place, Path) else BucketFiles(place)
    if spill_dirs:
        files.scratch = spill_dirs[0]
    return files


class FolderFiles:
    """:class:`PartFiles` in a local folder, where ``suffix`` follows each name."""

    def __init__(self, folder: Path, suffix: str = "") -> None:
        self._folder = folder
        self._suffix = suffix
        self.scratch: Path | None = folder
        self._threads = ThreadPoolExecutor(SYNC_THREADS)
        self._synced: dict[str, Future[str]] = {}

    def __str__(self) -> str:
        return str(self._folder)

    def create(self, name: str) -> PartFile:
        # Not the folder itself: a late writer must fail once the driver has removed that.
        for parent in reversed(Path(name).parents[:-1]):
            (self._folder / parent).mkdir(exist_ok=True)
        return FolderFile(self._path(name), partial(self._sync, name))

    def _path(self, name: str) -> Path:
        return self._folder / f"{name}{self._suffix}"

    def _sync(self, name: str) -> None:
        """Sync a file in the background, while other files are being written."""
        self._synced[name] = self._threads.submit(_durable_receipt, self._path(name))

    def receipts(self, names: Iterable[str]) -> Mapping[str, str]:
        receipts: dict[str, str] = {}
        for name in names:
            try:
                receipts[name] = self._synced.pop(name).result()
            except OSError as error:
                raise OutputError(f"cannot write {self._folder / name}: {reason(error)}") from error
        parents = {Path(name.rpartition("/")[0]) for name in receipts}
        folders = {folder for parent in parents for folder in (parent, *parent.parents)}
        for folder in folders:
            sync_folder(self._folder / folder)
        return receipts

    def lost(self, files: Sequence[File]) -> list[File]:
        return [file for file in files if not self._is_intact(file)]

    def _is_intact(self, file: File) -> bool:
        path = self._path(file.name)
        return path.exists() and _receipt(path) == without_inode(file.receipt)


def _durable_receipt(path: Path) -> str:
    sync_file(path)
    return _receipt(path)


def _receipt(path: Path) -> str:
    return fingerprint(str(path), Rules.RELEASE_0_3)  # every release's manifest has this kind


class FolderFile:
    """A :class:`PartFile` in a folder."""

    def __init__(self, path: Path, finished: Callable[[], None]) -> None:
        self._path = path
        self._finished = finished
        self._written_back = 0

    def __str__(self) -> str:
        return str(self._path)

    def open(self) -> Any:
        return pa.OSFile(str(self._path), "wb")

    def appended(self, sink: Any) -> None:
        if (size := sink.tell()) - self._written_back >= WRITEBACK_BYTES:
            start_writeback(sink.fileno(), self._written_back, size)
            self._written_back = size

    def finish(self) -> int:
        size = self._path.stat().st_size
        self._finished()
        return size


class BucketFiles:
    """:class:`PartFiles` that a thread pool, separate from the writers, uploads to a bucket."""

    def __init__(self, place: str) -> None:
        self.scratch: Path | None = None
        self._uri = place
        self._place = display_name(place)
        self._files: dict[str, BucketFile] = {}
        self._threads = ThreadPoolExecutor(UPLOAD_THREADS)
        # Importing the store's library takes half a second: overlap it with the first reads.
        self._bucket = self._threads.submit(open_bucket, place, known=True)
        self._free_slots = BoundedSemaphore(WAITING_MAX)
        self._error: BaseException | None = None

    def __str__(self) -> str:
        return self._place

    @property
    def bucket(self) -> Bucket:
        """The destination bucket; blocks until it is open."""
        return self._bucket.result()

    def create(self, name: str) -> PartFile:
        file = self._files[name] = BucketFile(self, name, part_sizes(self._uri))
        return file

    def receipts(self, names: Iterable[str]) -> Mapping[str, str]:
        try:
            with waiting_for_store():
                return {name: self._files.pop(name).receipt() for name in names}
        except (StoreError, OSError) as error:
            raise OutputError(f"cannot write {error}") from error

    def lost(self, files: Sequence[File]) -> list[File]:
        """See :meth:`PartFiles.lost`. A run that was killed may have completed some uploads."""
        try:
            completed = set(self.bucket.names())
            uploads = {upload_of(file)[0]: file for file in files if file.name not in completed}
            return [uploads[upload] for upload in self.bucket.missing(uploads)]
        except StoreError as error:
            raise OutputError(f"cannot list {error}") from error

    def submit(self, call: Callable[..., T], *arguments: Any) -> Future[T]:
        """Queue a request for the thread pool; blocks while too many are pending.

        Raises :class:`~laminar.errors.OutputError` when an earlier one has failed.
        """
        with waiting_for_store():
            self._free_slots.acquire()
        if self._error is not None:
            self._free_slots.release()
            raise OutputError(f"cannot write {self._error}") from self._error
        future = self._threads.submit(call, *arguments)
        future.add_done_callback(self._settle)
        return future

    def _settle(self, future: Future[Any]) -> None:
        self._error = self._error or future.exception()
        self._free_slots.release()


class BucketFile:
    """A :class:`PartFile` that is an upload, and the file that Arrow writes to.

    Each part is buffered in a temporary file until it is full: parts take megabytes, and a worker
    may write a thousand files at a time.
    """

    closed = False

    def __init__(self, files: BucketFiles, name: str, sizes: Iterator[int]) -> None:
        self._sizes = sizes
        self._files = files
        self._name = name
        self._upload: Future[Upload] | None = None
        self._parts: list[Future[str]] = []
        self._part: IO[bytes] | None = None
        self._free_bytes = 0
        """Bytes left in the current part."""
        self._size = 0

    def __str__(self) -> str:
        return f"{self._files}/{self._name}"

    def open(self) -> Any:
        open_file: Any = pa.PythonFile
        return open_file(self, "w")

    def appended(self, sink: Any) -> None:
        """Nothing to do: :meth:`write` uploads each full part."""

    def write(self, data: bytes) -> int:
        """Append bytes, uploading each part when it is full."""
        left = memoryview(data)
        while left:
            if self._part is None:
                self._free_bytes = next(self._sizes)
                self._part = TemporaryFile()  # noqa: SIM115 - closed once it is uploaded
            some, left = left[: self._free_bytes], left[self._free_bytes :]
            try:
                self._part.write(some)
            except OSError as error:
                raise OutputError(
                    f"cannot buffer the upload of {self} in {gettempdir()}: {reason(error)}: "
                    "set TMPDIR to a larger disk"
                ) from error
            self._free_bytes -= len(some)
            if not self._free_bytes:
                self._send()
        self._size += len(data)
        return len(data)

    def flush(self) -> None:
        """Nothing to do."""

    def close(self) -> None:
        """Do nothing: Arrow also closes files that are abandoned."""

    def finish(self) -> int:
        """Send the last part."""
        self._send()
        return self._size

    def receipt(self) -> str:
        """Wait until all parts are uploaded; see :func:`~laminar.io.target.receipt_of`."""
        if self._upload is None:
            raise StoreError(f"{self}: nothing was written")
        return receipt_of(self._upload.result(), [part.result() for part in self._parts])

    def _send(self) -> None:
        part, self._part = self._part, None
        if part is None:
            return
        try:
            if self._upload is None:
                self._upload = self._files.submit(self._files.bucket.begin, self._name)
            number = len(self._parts) + 1
            self._parts.append(self._files.submit(self._upload_part, self._upload, number, part))
        except OutputError:
            part.close()
            raise

    def _upload_part(self, upload: Future[Upload], number: int, part: IO[bytes]) -> str:
        with part:
            part.seek(0)
            return self._files.bucket.send(upload.result(), number, part)
