"""Downloads the parts of remote Parquet files that a task scans to the worker's disk.

DataFusion's client for object storage neither renews credentials nor outlasts throttling, and
cannot be replaced. So DataFusion scans only local files. A copy is a sparse file: it has the wanted
column chunks at their original offsets, and a footer that refers to nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

from laminar.io.dialects import thrift
from laminar.io.read.access.input_file import InputFile, confirm_reads
from laminar.io.read.access.remote_file import Held, requests
from laminar.io.read.parquet import checksums
from laminar.io.read.parquet.footer import (
    MAGIC,
    TRAILER_BYTES,
    chunk_ranges,
    footer_of,
    for_sparse_copy,
    parsed,
    with_trailer,
)
from laminar.io.read.plan import SMALL_BYTES, Split
from laminar.io.read.readers import reading
from laminar.query.inputs.store import writing_to
from laminar.query.worker.feeds import Workspace
from laminar.storage.cloud.request_threads import (
    SMALL_REQUESTS_AT_ONCE,
    RequestThreads,
    all_results,
)
from laminar.support.task_clock import waiting_for_store

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt

CACHED_FOOTERS_MAX: Final = 16
OPEN_FILES_MAX: Final = 96
"""A task copies at most this many files at a time, whose footers it holds in memory."""

IN_FLIGHT_SHARE: Final = 32
"""The responses of a task take at most this fraction of its thread's memory, and as much again
while they are copied. The next task, which is prefetched, takes the same."""


@dataclass(frozen=True, slots=True)
class Download:
    """A :class:`~.feeds.Feed` that copies a task's row groups from object storage."""

    files: tuple[tuple[str, Split], ...]
    """The name of each file in the task's plan, and the row groups to copy into that file."""
    columns: tuple[str, ...]
    thread_bytes: int
    """The memory limit for one thread of the worker."""

    def start(self, attempt: Attempt) -> Future[Path]:
        """Start to copy the files into a temporary folder, unless that is under way."""
        return attempt.download(id(self), partial(self._copy_in_background, attempt))

    def prepare(self, workspace: Workspace) -> None:
        """Wait for the copies, and move them to where the plan expects them."""
        with waiting_for_store():
            folder = self.start(workspace.attempt).result()
        for name, _ in self.files:
            path = (folder / name).rename(workspace.new_file(name))
            workspace.widths.unread.append((path, None, self.columns))

    @contextmanager
    def _copy_in_background(self, attempt: Attempt) -> Iterator[Future[Path]]:
        with writing_to(attempt.worker.folder() / "downloads"):
            temporary = TemporaryDirectory(dir=attempt.worker.folder())
        with temporary as folder, closing(RequestThreads(1)) as thread:
            yield thread.submit(self._copy_all, Path(folder), attempt.check)

    def _copy_all(self, folder: Path, check_cancelled: Callable[[], None]) -> Path:
        for start in range(0, len(self.files), OPEN_FILES_MAX):
            files = self.files[start : start + OPEN_FILES_MAX]
            copies = [_SparseCopy(split, folder / name, check_cancelled) for name, split in files]
            self._copy_concurrently(copies)
        return folder

    def _copy_concurrently(self, copies: Sequence[_SparseCopy]) -> None:
        """Fetch all footers, and then all column chunks, whichever files they are in."""
        missing_by_file = all_results(lambda copy: copy.begin(self.columns), copies)
        missing = []
        for copy, byte_ranges in zip(copies, missing_by_file, strict=True):
            missing += [(copy, byte_range) for byte_range in byte_ranges]

        def fetch(request: tuple[_SparseCopy, range]) -> None:
            copy, byte_range = request
            copy.fetch(byte_range)

        largest_bytes = max((len(byte_range) for _, byte_range in missing), default=1)
        in_flight_bytes = self.thread_bytes // IN_FLIGHT_SHARE
        concurrency = min(SMALL_REQUESTS_AT_ONCE, in_flight_bytes // largest_bytes)
        all_results(fetch, missing, max(2, concurrency))
        confirm_reads(copy.split for copy in copies)
        for copy in copies:
            copy.finish()


class _Footer:
    """The footer of a remote Parquet file, from which the footers of its copies are made."""

    def __init__(self, data: bytes, file_bytes: int) -> None:
        self._data = for_sparse_copy(data, file_bytes)
        self.metadata = parsed(self._data)

    @cached_property
    def _fields_and_row_groups(self) -> tuple[thrift.Struct, list[bytes]]:
        return thrift.row_groups(self._data[:-TRAILER_BYTES])

    def encode(self, groups: Sequence[int]) -> bytes:
        """Encode a footer that lists only these row groups."""
        if len(groups) == self.metadata.num_row_groups:
            return self._data
        fields, encoded_groups = self._fields_and_row_groups
        rows = sum(self.metadata.row_group(group).num_rows for group in groups)
        selected = [encoded_groups[group] for group in groups]
        return with_trailer(thrift.with_row_groups(fields, selected, rows))


@dataclass(slots=True)
class _CacheEntry:
    footer: _Footer | None = None
    """None until a task has confirmed that its footer is from this version of the file."""


@lru_cache(CACHED_FOOTERS_MAX)
def _cache_entry(_source: str, _fingerprint: str) -> _CacheEntry:
    """The worker's cache entry for the footer of one version of a file."""
    return _CacheEntry()


class _SparseCopy:
    """The local copy of one file. The methods raise the errors of a job."""

    def __init__(self, split: Split, path: Path, check_cancelled: Callable[[], None]) -> None:
        self.split = split
        self._path = path
        self._check_cancelled = check_cancelled
        self._chunks: list[range] = []
        self._footer: _Footer | None = None

    def begin(self, columns: Sequence[str]) -> list[range]:
        """Create the file with its footer, and return the byte ranges that it still lacks."""
        split = self.split
        cached = _cache_entry(split.source, split.fingerprint)
        self._check_cancelled()
        with reading(split):
            source = InputFile.planned(split)
            if source.size <= SMALL_BYTES and cached.footer is None:
                source.last(source.size)  # reading the whole file takes one request instead of two
            footer = cached.footer or _Footer(footer_of(source), source.size)
            for group in split.pieces:
                self._chunks += chunk_ranges(footer.metadata.row_group(group), columns)
            new_footer = footer.encode(split.pieces)
        parts: Held = [(0, MAGIC), (source.size - len(new_footer), new_footer)]
        missing = requests(self._chunks)
        remote = source.remote
        if remote and all(map(remote.holds, missing)):  # the chunks have arrived with the footer
            for byte_range in missing:
                parts.append((byte_range.start, remote.read_at(len(byte_range), byte_range.start)))
            missing = []
        else:
            self._remote = remote
            self._footer = footer
        self._write("wb", parts)
        return missing

    def fetch(self, byte_range: range) -> None:
        """Copy one of the byte ranges that :meth:`begin` has returned."""
        self._check_cancelled()
        with reading(self.split):
            parts = list(self._remote.fetch([byte_range])) if self._remote else []
        self._write("r+b", parts)

    def finish(self) -> None:
        """Verify the checksums, and cache the footer.

        The caller must have confirmed that all reads were from the planned version of the file.
        """
        with reading(self.split):
            checksums.verify_chunks(str(self._path), self.split.source, self._chunks)
        if self._footer is not None:
            _cache_entry(self.split.source, self.split.fingerprint).footer = self._footer

    def _write(self, mode: str, parts: Held) -> None:
        with writing_to(self._path), self._path.open(mode) as file:
            for offset, data in parts:
                file.seek(offset)
                file.write(data)
