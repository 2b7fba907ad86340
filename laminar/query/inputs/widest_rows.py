"""Finds the row group with the widest rows, which the mean row size of a table hides."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from laminar.io.memory_budget import MIB
from laminar.io.read.file_facts import FileFacts


class RowGroup(NamedTuple):
    """A row group, with the estimated size of each of its rows in memory."""

    row_bytes: float
    rows: int
    source: str
    number: int


def widest_row_group(parquet_files: Iterable[FileFacts]) -> RowGroup | None:
    """Returns None if all row groups are small, since those may consist mostly of headers."""
    widest = None
    for facts in parquet_files:
        stored_bytes = sum(piece.size_bytes for piece in facts.pieces)
        rows = sum(piece.rows or 0 for piece in facts.pieces)
        expansion = rows * facts.row_bytes / max(1, stored_bytes)
        for piece in facts.pieces:
            size_bytes = expansion * piece.size_bytes
            if piece.rows and size_bytes >= MIB:
                found = RowGroup(
                    size_bytes / piece.rows, piece.rows, facts.source.name, piece.index
                )
                widest = max(widest or found, found)
    return widest
