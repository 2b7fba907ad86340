"""Finds the files and row numbers of a batch, for the message of an error.

Readers join small files and filter rows, so a task knows only a batch's position in its slice.
Where footers do not state the rest, a failed call pays for counting the rows again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from laminar.io.read.plan import Split
from laminar.support.units import size

COUNTED_BYTES_MAX: Final = 256 << 20
COUNTED_SPLITS_MAX: Final = 64
"""The most that is read again of the part of a file that precedes a slice."""

FILES_NAMED_MAX: Final = 8


class Preceding(NamedTuple):
    """The part of a file before one of its splits."""

    rows: int = 0
    """The rows that are known without reading."""
    uncounted: tuple[Split, ...] | None = ()
    """The splits that have the other rows; None if they are too large to count."""
    size_bytes: int = 0


def preceding_parts(
    splits: Sequence[Split], data_name: str, *, is_filtered: bool
) -> Iterator[Preceding]:
    """Yield what precedes each of an input's ``splits``.

    With a ``data_name``, all files count as one file of that name.
    """
    source, rows, size_bytes = None, 0, 0
    uncounted: tuple[Split, ...] | None = ()
    for split in splits:
        if (data_name or split.source) != source:
            source, rows, uncounted, size_bytes = data_name or split.source, 0, (), 0
        yield Preceding(rows, uncounted, size_bytes)
        size_bytes += split.size_bytes
        if split.rows is not None and not is_filtered:
            rows += split.rows
        elif uncounted is not None:
            is_small = size_bytes <= COUNTED_BYTES_MAX and len(uncounted) < COUNTED_SPLITS_MAX
            uncounted = (*uncounted, split) if is_small else None


def describe_rows(
    wanted: range,
    splits: Sequence[Split],
    preceding: Preceding,
    count: Callable[[Sequence[Split]], int],
    data_name: str,
) -> str:
    """Name the ``wanted`` rows of ``splits`` by their positions in their files."""
    names = []
    files = [(data_name, wanted)] if data_name else _rows_by_file(wanted, splits, count)
    for number, (source, rows) in enumerate(files):
        start, place = rows.start, source
        if number == 0 and source in (data_name, splits[0].source):
            if preceding.uncounted is None:
                place = f"{source} after about its first {size(preceding.size_bytes)}"
            else:
                start += preceding.rows + count(preceding.uncounted)
        span = f"row {start}" if len(rows) == 1 else f"rows {start} to {start + len(rows) - 1}"
        names.append(f"{span} of {place}")
    if len(names) > FILES_NAMED_MAX:
        names[1:-1] = [f"all rows of the next {len(names) - 2:,} files"]
    return ", ".join(names)


def _rows_by_file(
    wanted: range, splits: Sequence[Split], count: Callable[[Sequence[Split]], int]
) -> Iterator[tuple[str, range]]:
    """Yield each file that has wanted rows, and their positions among its ``splits``."""
    file_start = stop = 0
    for split, following in zip(splits, [*splits[1:], None], strict=True):
        # The last split has all remaining rows, so a slice of one split is never counted.
        stop = wanted.stop if following is None else min(wanted.stop, stop + count([split]))
        if following is None or stop == wanted.stop or following.source != split.source:
            if rows := range(max(0, wanted.start - file_start), stop - file_start):
                yield split.source, rows
            if stop == wanted.stop:
                return
            file_start = stop
