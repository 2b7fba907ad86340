"""Copies what a task scans of remote Parquet files to its own disk.

DataFusion's client for object storage neither renews credentials nor outlasts throttling, and can
be given no other. So it only scans local files. A copy is sparse: it has the wanted column chunks
at their offsets, and a footer that refers to nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from laminar.batch.worker.attempt import Attempt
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
from laminar.query.inputs.tables import writing_to
from laminar.query.worker.feeds import Place
from laminar.storage.cloud.request_threads import (
    SMALL_REQUESTS_AT_ONCE,
    RequestThreads,
    all_results,
)
from laminar.support.task_clock import waiting_for_store

FOOTERS_KEPT: Final = 16
OPEN_FILES_MAX: Final = 96
"""So many files of a task have their footers in memory."""

IN_FLIGHT_SHARE: Final = 32
"""The responses of a task take at most this fraction of its thread's memory, and as much again
while they are copied. The next task takes the same."""


@dataclass(frozen=True, slots=True)
class Download:
    """The row groups of one task, by the name that its plan has for each file."""

    files: tuple[tuple[str, Split], ...]
    columns: tuple[str, ...]
    thread_bytes: int
    """The memory limit for one thread of the worker."""

    def start(self, attempt: Attempt) -> Future[Path]:
        """Start to copy the files into a temporary folder, unless that is under way."""
        return attempt.started(id(self), partial(self._running, attempt))

    def prepare(self, place: Place) -> None:
        """See :class:`~.feeds.Feed`."""
        with waiting_for_store():
            folder = self.start(place.attempt).result()
        for name, _ in self.files:
            (folder / name).rename(place.new_file(name))

    @contextmanager
    def _running(self, attempt: Attempt) -> Iterator[Future[Path]]:
        with writing_to(attempt.worker.folder() / "downloads"):
            temporary = TemporaryDirectory(dir=attempt.worker.folder())
        with temporary as folder, closing(RequestThreads(1)) as thread:
            yield thread.submit(self._copy_all, Path(folder), attempt.check)

    def _copy_all(self, folder: Path, check: Callable[[], None]) -> Path:
        for start in range(0, len(self.files), OPEN_FILES_MAX):
            files = self.files[start : start + OPEN_FILES_MAX]
            self._copy([_Copy(split, folder / name, check) for name, split in files])
        return folder

    def _copy(self, copies: Sequence[_Copy]) -> None:
        """First all footers, and then all column chunks, whichever files they are in."""
        ranges = all_results(lambda copy: copy.begin(self.columns), copies)
        missing = [(copy, part) for copy, own in zip(copies, ranges, strict=True) for part in own]
        largest = max((len(part) for _, part in missing), default=1)
        width = min(SMALL_REQUESTS_AT_ONCE, self.thread_bytes // IN_FLIGHT_SHARE // largest)
        all_results(lambda request: _Copy.add(*request), missing, max(2, width))
        confirm_reads(copy.split for copy in copies)
        for copy in copies:
            copy.finish()


class _Footer:
    def __init__(self, data: bytes, file_bytes: int) -> None:
        self._data = for_sparse_copy(data, file_bytes)
        self.metadata = parsed(self._data)

    @cached_property
    def _parts(self) -> tuple[thrift.Struct, list[bytes]]:
        return thrift.row_groups(self._data[:-TRAILER_BYTES])

    def with_only(self, groups: Sequence[int]) -> bytes:
        if len(groups) == self.metadata.num_row_groups:
            return self._data
        fields, encoded = self._parts
        rows = sum(self.metadata.row_group(it).num_rows for it in groups)
        return with_trailer(thrift.with_row_groups(fields, [encoded[it] for it in groups], rows))


@lru_cache(FOOTERS_KEPT)
def _known(_source: str, _fingerprint: str) -> list[_Footer]:
    """Empty until a task has found that its footer is that of this version of the file."""
    return []


class _Copy:
    """The copy of one file. Its methods raise the errors of a job."""

    def __init__(self, split: Split, path: Path, check: Callable[[], None]) -> None:
        self.split, self._path, self._check = split, path, check
        self._chunks: list[range] = []
        self._footer: _Footer | None = None

    def begin(self, columns: Sequence[str]) -> list[range]:
        """Write the footer and what came with it; returns the requests for the rest."""
        split, known = self.split, _known(self.split.source, self.split.fingerprint)
        self._check()
        with reading(split):
            source = InputFile.planned(split)
            if source.size <= SMALL_BYTES and not known:
                source.last(source.size)  # one request instead of two
            footer = known[0] if known else _Footer(footer_of(source), source.size)
            groups = map(footer.metadata.row_group, split.pieces)
            self._chunks = [chunk for group in groups for chunk in chunk_ranges(group, columns)]
            end = footer.with_only(split.pieces)
        parts: Held = [(0, MAGIC), (source.size - len(end), end)]
        missing = requests(self._chunks)
        if source.remote and all(map(source.remote.holds, missing)):
            parts += (
                (part.start, source.remote.read_at(len(part), part.start)) for part in missing
            )
            missing = []
        else:
            self._source, self._footer = source.remote, footer
        self._write("wb", parts)
        return missing

    def add(self, part: range) -> None:
        """Make one of the requests that :meth:`begin` has returned."""
        self._check()
        with reading(self.split):
            fetched = list(self._source.fetch([part])) if self._source else []
        self._write("r+b", fetched)

    def finish(self) -> None:
        """Call it once the reads are known to be from the planned version."""
        with reading(self.split):
            checksums.verify_chunks(str(self._path), self.split.source, self._chunks)
        if self._footer is not None:
            _known(self.split.source, self.split.fingerprint)[:] = [self._footer]

    def _write(self, mode: str, parts: Held) -> None:
        with writing_to(self._path), self._path.open(mode) as file:
            for offset, data in parts:
                file.seek(offset)
                file.write(data)
