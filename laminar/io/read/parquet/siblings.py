"""Recognises small Parquet files that are like an inspected one, without parsing their footers.

A footer has the schema, the row count, the row groups, and then the metadata. If two footers have
the same bytes before and after the rows, their files have the same columns, types and writer.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

from laminar.io.dialects import thrift
from laminar.io.hive import keys_of
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.parquet.footer import TRAILER_BYTES
from laminar.io.read.plan import SMALL_BYTES
from laminar.io.read.sources import SourceFile

MODELS_MAX: Final = 4096
ROW_BYTES_RATIO_MAX: Final = 4
"""The size of a row in memory is taken from the model, so the stored size must be similar."""


class _Model(NamedTuple):
    start: bytes
    end: bytes
    facts: FileFacts


class Siblings:
    """Threads may share it."""

    def __init__(self) -> None:
        self._last: _Model | None = None
        self._by_rows: dict[int | None, _Model] = {}
        """pandas repeats the row count in the metadata."""

    def add(self, facts: FileFacts, footer: bytes) -> None:
        """Make a file the model for others, if nothing that is known of it depends on its rows."""
        is_plain = facts.stored_schema is not None and not (facts.categories or facts.scan)
        is_small = facts.source.size_bytes <= SMALL_BYTES
        is_single = len(facts.pieces) == facts.row_groups == 1
        if not (is_plain and is_small and is_single and len(self._by_rows) < MODELS_MAX):
            return
        if parts := thrift.around_rows(footer[:-TRAILER_BYTES]):
            self._last = self._by_rows[facts.pieces[0].rows] = _Model(*parts, facts)

    def facts_of(self, source: SourceFile, footer: bytes) -> FileFacts | None:
        """None if the file must be inspected."""
        last, size = self._last, source.size_bytes
        if last is None or size > SMALL_BYTES or not footer.startswith(last.start):
            return None
        rows = thrift.rows_of_single_group(footer, len(last.start))
        start, end, facts = self._by_rows.get(rows, last)
        if not (rows and footer.startswith(start) and footer.endswith(end, 0, -TRAILER_BYTES)):
            return None
        model = facts.source
        if size / rows > ROW_BYTES_RATIO_MAX * model.size_bytes / (facts.pieces[0].rows or 1):
            return None
        if source.schema is not model.schema or source.deleted or source.fills != model.fills:
            return None
        keys = keys_of(source.name) if "=" in source.name and source.keys is None else ()
        if any(name in facts.schema.names for name, _ in keys):  # its statistics are needed
            return None
        pieces = (Piece(0, rows, size),)
        return replace(facts, source=source, pieces=pieces, as_folders=frozenset())
