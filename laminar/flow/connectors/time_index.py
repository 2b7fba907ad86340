"""Lower bounds on the event times in a file, from its statistics or from its rows."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.flow.operators.times import NO_TIME, times_of
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.parquet.facts import group_ranges
from laminar.io.read.sources import SourceFile
from laminar.io.read.where.bounds import Known, bounds_of
from laminar.state.snapshot import Json

HELD_BYTES_MAX: Final = 16 << 20
"""Up to this stored size, unread files hold the watermark until their end, and need no index."""


class TimeIndex:
    """The earliest event time after each position in a file."""

    def __init__(self, parts: Iterable[tuple[int, int, int]]) -> None:
        """Each part is a piece, the row of that piece at which the part ends, and its earliest."""
        parts = list(parts)
        self._ends = [(piece, rows) for piece, rows, _ in parts]
        self._earliest = suffix_minima([earliest for _, _, earliest in parts])

    def after(self, position: Json) -> int:
        """The bound for the rows after an entry of ``Lane.begun``; None is the start."""
        if position is None:
            return self._earliest[0]
        return self._earliest[bisect_right(self._ends, (position["piece"], position["rows"]))]


def suffix_minima(times: Sequence[int]) -> list[int]:
    """The minimum of ``times[start:]`` for each start, up to and including the end."""
    return list(accumulate(reversed(times), min, initial=NO_TIME))[::-1]


def logged_earliest(file: SourceFile, columns: Sequence[str]) -> int | None:
    """The bound that a table's log has for one of its files, if any."""
    if file.schema is None or file.statistics is None:
        return None
    known = file.statistics(columns), file.partition_values
    bounds = _lower_bounds(file.schema, columns, [known])
    return None if bounds is None else bounds[0]


def index_of_statistics(facts: FileFacts, columns: Sequence[str]) -> TimeIndex | None:
    """The index of a Parquet file, if every row group has a bound."""
    bounds = earliest_of_pieces(facts, columns)
    if bounds is None:
        return None
    # A row group is known to be complete once the next one has begun.
    return TimeIndex((number + 1, 0, earliest) for number, earliest in enumerate(bounds))


def earliest_of_pieces(facts: FileFacts, columns: Sequence[str]) -> list[int] | None:
    """The bound of each row group of a Parquet file, if every one has a bound."""
    if facts.source.format != "parquet" or not columns or not facts.pieces:
        return None
    ranges = group_ranges(facts, columns)
    known = [(ranges[piece.index], facts.constants) for piece in facts.pieces]
    return _lower_bounds(facts.schema, columns, known)


def _lower_bounds(
    schema: pa.Schema, columns: Sequence[str], parts: Sequence[Known]
) -> list[int] | None:
    earliest = np.full(len(parts), NO_TIME)
    for name in columns:
        if schema.get_field_index(name) < 0 or not pa.types.is_timestamp(schema.field(name).type):
            return None
        low = bounds_of(schema.field(name), parts).low
        if low.null_count:
            return None
        earliest = np.minimum(earliest, times_of(pa.record_batch([low], [name]), name))
    return earliest.tolist() if columns else None
