"""Copies what a task scans of remote Parquet files to its own disk.

DataFusion's client for object storage neither renews credentials nor outlasts throttling, and can
be given no other. So it only scans local files. A copy is sparse: it has the wanted column chunks
at their offsets, and a footer that refers to nothing else.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from itertools import chain
from pathlib import Path
from typing import Final

from laminar.io.dialects import thrift
from laminar.io.read.access.input_file import InputFile, check_unchanged
from laminar.io.read.access.remote_file import REQUEST_BYTES_MAX, side_by_side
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
from laminar.io.read.plan import Split
from laminar.io.read.readers import reading
from laminar.query.inputs.tables import writing_to
from laminar.query.worker.feeds import Place

FOOTERS_KEPT: Final = 16


@dataclass(frozen=True, slots=True)
class Download:
    """The row groups of one task, by the name that its plan has for each file."""

    files: tuple[tuple[str, Split], ...]
    columns: tuple[str, ...]

    def prepare(self, place: Place) -> None:
        """See :class:`~.feeds.Feed`."""
        copies = [
            partial(_copy, split, self.columns, place.new_file(name), place.attempt.check)
            for name, split in self.files
        ]
        # The ranges of a large file are requested side by side already.
        are_small = all(split.size_bytes <= REQUEST_BYTES_MAX for _, split in self.files)
        deque((side_by_side if are_small else map)(lambda copy: copy(), copies), 0)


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


def _copy(split: Split, columns: Sequence[str], path: Path, check: Callable[[], None]) -> None:
    known = _known(split.source, split.fingerprint)
    with writing_to(path):
        path.write_bytes(MAGIC)
    with reading(split):
        source = InputFile(split.source)
        source.check(split)
        footer = known[0] if known else _Footer(footer_of(source), source.size)
        groups = map(footer.metadata.row_group, split.pieces)
        chunks = [chunk for group in groups for chunk in chunk_ranges(group, columns)]
        end = footer.with_only(split.pieces)
        fetched = source.remote.fetch(chunks) if source.remote else ()
        for offset, data in chain(fetched, [(source.size - len(end), end)]):
            check()
            with writing_to(path), path.open("r+b") as file:
                file.seek(offset)
                file.write(data)
        checksums.verify_chunks(str(path), split.source, chunks)
    check_unchanged(split)
    known[:] = known[:1] or [footer]
