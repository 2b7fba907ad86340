"""Reads the unread rows of one watched file, and counts and samples all its rows for its record."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from tempfile import TemporaryDirectory

import pyarrow as pa

from laminar.flow.connectors.piece_reader import reader_of
from laminar.flow.connectors.watching.contents import blocks
from laminar.flow.connectors.watching.file_typing import FileTyping, Typed
from laminar.flow.connectors.watching.lanes import rows_of, with_rows
from laminar.flow.connectors.watching.names import is_compressed
from laminar.flow.connectors.watching.partly_read import interrupted
from laminar.flow.connectors.watching.row_samples import sample_of_rows
from laminar.io.read.access.input_file import fingerprint, is_of_prefix
from laminar.io.read.dataset import split_of
from laminar.io.read.readers import Reader
from laminar.io.read.text.json_blocks import PIECE_BYTES
from laminar.state.snapshot import Json


class FileRows:
    """Iterates over batches, each with the entry of ``Lane.begun`` that follows it.

    The file continues at ``begun``, or else ``after`` the name and version that it starts with.
    """

    def __init__(
        self,
        typed: Typed,
        typing: FileTyping,
        version: Json,
        begun: Json,
        after: tuple[str, Json] | None,
    ) -> None:
        self._facts, self._schema, self._typing = typed.facts, typed.schema, typing
        self._identity, self._begun, self._after = version, begun, after
        self.version = version and list(version)
        """Gets the number and the sample of the rows when the iteration ends."""
        self.columns = [] if typed.facts.source.format == "json" else typed.facts.schema.names
        """Those of the file itself. The fields of JSON may differ from row to row."""

    def __iter__(self) -> Iterator[tuple[Json, pa.RecordBatch]]:
        facts, first, last = self._facts, None, None
        start, skip = self._start()
        total, reader = start.get("total", 0) - start["rows"], self._reader()
        for number in range(start["piece"], len(facts.pieces)):
            rows = 0
            for last in filter(len, reader.batches(split_of(facts, [facts.pieces[number]]))):
                first = last if first is None else first
                rows, total = rows + len(last), total + len(last)
                unread, skip = last.slice(min(skip, len(last))), max(0, skip - len(last))
                if len(unread):
                    position = {"of": facts.fingerprint, "piece": number, "rows": rows}
                    if self._identity and "total" in start:
                        position |= {"total": total, "version": self._identity}
                    yield position, unread
        if self.version:
            sample = ""
            if first is not None and last is not None:
                sample = sample_of_rows(first, last, self.columns)
            self.version[:] = with_rows(self._identity, total if "total" in start else None, sample)

    def all(self) -> Iterator[pa.RecordBatch]:
        """Every row of the file."""
        reader = self._reader()
        for piece in self._facts.pieces:
            yield from filter(len, reader.batches(split_of(self._facts, [piece])))

    def _start(self) -> tuple[Json, int]:
        """The position to continue at, and the rows to skip from the start of its piece."""
        begun, start = self._begun, {"piece": 0, "rows": 0, "total": 0}
        if begun is None:
            return start, self._rows_in(*self._after) if self._after else 0
        if begun["of"] == self._facts.fingerprint:
            return begun, begun["rows"]
        if not is_of_prefix(begun["of"]):
            raise interrupted(self._facts.source.name, is_gone=False)
        return start, begun["total"]  # it has grown, so it may have other pieces

    def _rows_in(self, name: str, version: Json) -> int:
        """Counts the rows of a version that the file starts with, unless its record has them."""
        if (rows := rows_of(version)) is not None:
            return rows
        source, left = self._facts.source, version[0]
        with TemporaryDirectory() as folder:
            path = os.path.join(folder, os.path.basename(name))
            content = blocks(source.name, decompresses=not is_compressed(name))
            with open(path, "wb") as copy, closing(content):
                while left and (block := next(content, b"")):
                    left -= copy.write(block[:left])
            is_divided = source.format == "json"  # piece 0 of a CSV file is all of it
            split = replace(
                split_of(self._facts, []),
                source=path,
                pieces=tuple(range(version[0] // PIECE_BYTES + 1)) if is_divided else (0,),
                rows=None,
                fingerprint=fingerprint(path, source.rules),
            )
            return sum(map(len, self._reader().batches(split)))

    def _reader(self) -> Reader:
        typing = self._typing
        return reader_of(self._schema, typing.columns, self._facts.row_bytes, typing.options)
