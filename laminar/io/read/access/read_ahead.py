"""Downloads the next pieces of a task's remote files while earlier ones are decoded."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from concurrent.futures import Future
from functools import lru_cache
from itertools import chain
from threading import Lock
from typing import Any, Final, NamedTuple

from laminar.io.read.access.input_file import InputFile, confirm_reads, planned_size
from laminar.io.read.access.remote_file import Held
from laminar.io.read.parquet.footer import chunk_ranges, footer_of, parsed
from laminar.io.read.plan import SMALL_BYTES, Split
from laminar.io.read.sources import local_path
from laminar.io.read.text import csv_pieces, json_blocks
from laminar.storage.cloud.request_threads import SMALL_REQUESTS_AT_ONCE, RequestThreads
from laminar.support.task_clock import waiting_for_store

FOOTERS_KEPT: Final = 4
BYTES_MAX: Final = 32 << 20
"""The most bytes to read ahead. More would only delay the piece that is needed first."""

UNEVEN_FACTOR: Final = 1.5
"""A row group may exceed the mean of its split by this factor, and still be read ahead."""


class _Piece(NamedTuple):
    split: Split
    number: int
    size_bytes: int
    """An upper bound."""


class ReadAhead:
    """Holds at most ``limit_bytes`` of ``splits``, which must be taken in order.

    A piece that does not fit is left to its reader. Downloads start at once.
    """

    def __init__(self, splits: Iterable[Split], columns: Collection[str], limit_bytes: int) -> None:
        self._columns, self._free_bytes = columns, min(BYTES_MAX, limit_bytes)
        remote = (split for split in splits if local_path(split.source) is None)
        pieces = chain.from_iterable(map(_pieces, remote))
        self._waiting = deque(piece for piece in pieces if piece.size_bytes <= limit_bytes)
        self._started: dict[tuple[str, int], tuple[int, Future[Held]]] = {}
        self._threads = RequestThreads(SMALL_REQUESTS_AT_ONCE)
        self._start_more()

    @property
    def size_bytes(self) -> int:
        """The most that the started downloads hold."""
        return sum(size for size, _ in self._started.values())

    def take(self, split: Split, index: int) -> Held:
        """The bytes of a piece, if they were read ahead. Raises the errors of reading them."""
        if (entry := self._started.pop((split.source, index), None)) is None:
            return []
        self._free_bytes += entry[0]
        self._start_more()
        with waiting_for_store():
            return entry[1].result()

    def close(self) -> None:
        """Stop the downloads."""
        self._waiting.clear()
        self._started.clear()
        self._threads.close(wait=False)

    def _start_more(self) -> None:
        while self._waiting and (
            self._waiting[0].size_bytes <= self._free_bytes or not self._started
        ):
            piece = self._waiting.popleft()
            self._free_bytes -= piece.size_bytes
            download = self._threads.submit(self._download, piece)
            self._started[piece.split.source, piece.number] = piece.size_bytes, download

    def _download(self, piece: _Piece) -> Held:
        split, end = piece.split, Held()
        if (fixed := _fixed_range(split, piece.number)) is not None:
            ranges = [fixed]
        else:
            metadata, end = _footer(split.source, split.fingerprint).of(split)
            ranges = chunk_ranges(metadata.row_group(piece.number), self._columns)
        remote = InputFile.planned(split).remote
        fits = sum(map(len, ranges)) <= piece.size_bytes
        return [*remote.fetch(ranges), *end] if remote and fits else end


def _pieces(split: Split) -> Iterable[_Piece]:
    for index in split.pieces:
        if (fixed := _fixed_range(split, index)) is None:
            yield _Piece(split, index, int(UNEVEN_FACTOR * split.size_bytes / len(split.pieces)))
        elif fixed:
            yield _Piece(split, index, len(fixed))
            if len(fixed) == planned_size(split):
                return


def _fixed_range(split: Split, index: int) -> range | None:
    """The bytes that a piece needs; None if the footer of a Parquet file decides."""
    whole, margin = range(planned_size(split)), csv_pieces.WINDOW_BYTES
    if split.format == "parquet":
        return whole if split.is_simple or len(whole) <= SMALL_BYTES else None
    if split.format == "arrow":  # where a batch starts is unknown
        return whole if split.size_bytes + len(split.pieces) >= len(whole) else range(0)
    if split.format == "json":
        size = json_blocks.PIECE_BYTES
    elif index == csv_pieces.WHOLE:
        return whole
    else:
        size, index = csv_pieces.PIECE_BYTES, index - 1
    return whole[max(0, index * size - margin) : (index + 1) * size + margin]


class _Footer:
    """Read by the first of the pieces that need it."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._found: tuple[Any, Held] | None = None

    def of(self, split: Split) -> tuple[Any, Held]:
        with self._lock:
            if self._found is None:
                file = InputFile.planned(split)
                footer = footer_of(file)
                end = max(footer, file.tail, key=len)
                confirm_reads([split])
                self._found = parsed(footer), [(file.size - len(end), end)]
            return self._found


@lru_cache(FOOTERS_KEPT)
def _footer(_source: str, _fingerprint: str) -> _Footer:
    return _Footer()
