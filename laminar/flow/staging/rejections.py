"""Finds the rows that a target rejects, and sets them aside or fails the job.

Invariant: a rejected row is durable in the folder ``rejected`` before its commit ends. The other
rows have the effect that they would have had without it.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.unifying import concat
from laminar.config.places import writable_place
from laminar.errors import OutputError
from laminar.flow.operators.grouping import Flags, Ints, group, where
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.io.location import shown_name
from laminar.io.nested import is_text
from laminar.io.read.sources import reason as reason_of
from laminar.io.write.staged_folder import StagedFolder
from laminar.partition.gather import gather_rows

REASON: Final = "_error"
"""The column that is added to rejected rows."""

CONFLICT_RETRIES_MAX: Final = 8
SHOWN_COLUMNS_MAX: Final = 4
SHOWN_CHARS_MAX: Final = 100
REASON_CHARS_MAX: Final = 500

Fold: TypeAlias = Callable[[str, Any], Any]
"""Maps the name and the values of a key column to values that are equal if the target says so."""

_log = logging.getLogger(__name__)


class RowError(Exception):
    """The target rejects a value in some row. The message is the reason."""


class ConflictError(RowError):
    """A row conflicts with the rows of other keys, which other changes may resolve."""


@contextmanager
def converting(column: str) -> Iterator[None]:
    """Turn the failure to convert a value of ``column`` into a :class:`RowError`."""
    try:
        yield
    except (ValueError, TypeError, KeyError, OverflowError, pa.ArrowNotImplementedError) as error:
        raise RowError(f"column {column!r}: {error}") from error


def rejected_folder(rejected: str | os.PathLike[str] | None) -> str | None:
    """The argument ``rejected`` as an absolute path or a URI."""
    return None if rejected is None else writable_place(rejected, "rejected")


def write_rows(
    sink: StagedSink,
    commit: Commit,
    number: int,
    rows: pa.RecordBatch,
    write: Callable[[pa.RecordBatch], None],
    fold: Fold,
) -> int:
    """Write the chunk ``number`` of a commit, and return how many of its rows the target takes.

    ``write`` has no effect if it raises :class:`RowError`. It then gets each half of its rows.
    """
    reasons: dict[int, str] = {}
    for position, reason in _rejections(sink, rows, write, fold):
        reasons[position] = reason[:REASON_CHARS_MAX]
        if sink.rejected is None:
            raise OutputError(
                f"{_describe(sink, rows, position, reasons[position])}. Change the table to take "
                "the row, or pass rejected=FOLDER to the sink to set such rows aside; then run "
                "the job again"
            )
    if sink.rejected is None or not reasons:
        return len(rows)
    positions = sorted(reasons)
    texts = pa.array([reasons[position] for position in positions], pa.string())
    name = f"{commit.id:012}-{number:04}-{commit.writer}.parquet"
    column = REASON
    while column in rows.schema.names:
        column += "_"
    _save(gather_rows(rows, np.array(positions)).append_column(column, texts), sink.rejected, name)
    first = _describe(sink, rows, positions[0], reasons[positions[0]])
    _log.warning("set %d rows aside in %s: %s", len(positions), shown_name(sink.rejected), first)
    return len(rows) - len(positions)


def _rejections(
    sink: StagedSink, rows: pa.RecordBatch, write: Callable[[pa.RecordBatch], None], fold: Fold
) -> Iterator[tuple[int, str]]:
    changes = sink.changes
    is_usable = (yield from _unusable(changes, rows, fold)) if changes else np.ones(len(rows), bool)
    rows = where(rows, is_usable)
    if not len(rows):
        return
    with suppress(RowError):  # the halves show the reasons
        write(rows)
        return
    positions = np.flatnonzero(is_usable)
    if changes:
        # An old change must not get into a later half than the delete that supersedes it.
        if (order := changes.order(rows)) is not None:
            rows, positions = gather_rows(rows, order), positions[order]
        is_left = yield from _newest_first(changes, rows, positions, write)
        rows, positions = where(rows, is_left), positions[is_left]
    if len(rows):
        for index, reason in _failures(sink, rows, write):
            yield int(positions[index]), reason


def _unusable(
    changes: ChangeColumns, rows: pa.RecordBatch, fold: Fold
) -> Generator[tuple[int, str], None, Flags]:
    """Yield the rows whose key or version has no place in the order, and return the others."""
    is_usable = np.ones(len(rows), np.bool_)
    for name, is_missing in changes.missing_values(rows):
        for position in np.flatnonzero(is_missing & is_usable).tolist():
            yield position, f"column {name!r} is null or NaN, and a key or version needs a value"
        is_usable &= ~is_missing
    keys = where(rows.select(list(changes.key)), is_usable)
    if len(keys) and any(is_text(kind) for kind in keys.schema.types):
        positions = np.flatnonzero(is_usable)
        for index, reason in _respelled(keys, fold):
            is_usable[positions[index]] = False
            yield int(positions[index]), reason
    return is_usable


def _newest_first(
    changes: ChangeColumns,
    rows: pa.RecordBatch,
    positions: Ints,
    write: Callable[[pa.RecordBatch], None],
) -> Generator[tuple[int, str], None, Flags]:
    """Write the last acceptable change of each key, and yield the ``positions`` of later ones.

    Each key is written once, because every update of a row makes the next one in its transaction
    slower. Earlier changes may resolve a conflict, so the first one ends this search. Returns the
    rows that are then left.
    """
    keys = group(rows, changes.key).ids
    by_key = np.argsort(keys, kind="stable")
    is_same_key = keys[by_key[1:]] == keys[by_key[:-1]]
    previous = np.full(len(rows), -1)
    previous[by_key[1:][is_same_key]] = by_key[:-1][is_same_key]
    tried = np.sort(by_key[np.append(~is_same_key, True)])
    last_left = np.empty(len(tried), np.int64)
    last_left[keys[tried]] = tried
    while len(tried):
        start = 0
        for index, error in _halving(gather_rows(rows, tried), 0, write):
            last_left[keys[tried[start:index]]] = -1
            if isinstance(error, ConflictError):
                return np.arange(len(rows)) <= last_left[keys]
            row, start = tried[index], index + 1
            last_left[keys[row]] = previous[row]
            yield int(positions[row]), str(error)
        last_left[keys[tried[start:]]] = -1
        earlier = last_left[keys[tried]]
        tried = np.sort(earlier[earlier >= 0])
    return np.zeros(len(rows), np.bool_)


def _respelled(keys: pa.RecordBatch, fold: Fold) -> Iterator[tuple[int, str]]:
    """The keys that the target takes for an earlier, different one, or that it cannot parse.

    Two spellings of a key may have passed different workers, so their order is unknown.
    """
    parts: list[pa.RecordBatch] = []

    def fold_all(some: pa.RecordBatch) -> None:
        columns = []
        for name in some.schema.names:
            with converting(name):
                columns.append(fold(name, some[name]))
        parts.append(pa.record_batch(columns, some.schema.names))

    is_valid = np.ones(len(keys), np.bool_)
    for index, error in _halving(keys, 0, fold_all):
        is_valid[index] = False
        yield index, str(error)
    if not parts or parts[0].equals(keys):
        return
    names, positions = keys.schema.names, np.flatnonzero(is_valid)
    equal, spellings = group(concat(parts), names), group(where(keys, is_valid), names).ids
    first = equal.first[equal.ids]
    for index in np.flatnonzero(spellings != spellings[first]).tolist():
        other = ", ".join(repr(str(column[positions[first[index]]])) for column in keys.columns)
        yield int(positions[index]), f"the table takes this key for {other}: use one spelling"


def _failures(
    sink: StagedSink, rows: pa.RecordBatch, write: Callable[[pa.RecordBatch], None]
) -> Iterator[tuple[int, str]]:
    """Write all other rows, and yield the index and the reason of those that cannot be written."""
    positions = np.arange(len(rows))
    for retries_left in reversed(range(CONFLICT_RETRIES_MAX + 1)):
        conflicts: dict[int, str] = {}
        is_written = np.ones(len(rows), np.bool_)
        for index, error in _halving(rows, 0, write):
            is_written[index] = False
            if isinstance(error, ConflictError):
                conflicts[index] = str(error)
            else:
                yield int(positions[index]), str(error)
        if not retries_left or len(conflicts) == len(rows):
            yield from ((int(positions[index]), reason) for index, reason in conflicts.items())
            return
        # Different keys come from different workers, so their changes have lost their order.
        waiting = _not_replaced(sink, rows, np.array([*conflicts], np.int64), is_written)
        rows, positions = gather_rows(rows, waiting), positions[waiting]
        if not len(rows):
            return


def _not_replaced(sink: StagedSink, rows: pa.RecordBatch, indices: Ints, is_written: Flags) -> Ints:
    """The ``indices`` of the rows whose key has no later written row."""
    if sink.changes is None:
        return indices
    keys = group(rows, sink.changes.key).ids
    last_written = np.full(len(rows), -1)
    np.maximum.at(last_written, keys[is_written], np.flatnonzero(is_written))
    return indices[indices > last_written[keys[indices]]]


def _halving(
    rows: pa.RecordBatch, start: int, write: Callable[[pa.RecordBatch], None]
) -> Iterator[tuple[int, RowError]]:
    """Write the rows in order, and yield those that fail alone. They count from ``start``."""
    try:
        write(rows)
        return
    except RowError as error:
        if len(rows) == 1:
            yield start, error
            return
    half = len(rows) // 2
    yield from _halving(rows[:half], start, write)
    # A copy, because some of Arrow's casts take time in proportion to the offset of a slice.
    yield from _halving(gather_rows(rows, np.arange(half, len(rows))), start + half, write)


def _describe(sink: StagedSink, rows: pa.RecordBatch, position: int, reason: str) -> str:
    names = sink.changes.key if sink.changes else rows.schema.names[:SHOWN_COLUMNS_MAX]
    values = []
    for name in names:
        try:
            text = repr(rows[name][position].as_py())
        except (ValueError, OverflowError):  # Python's dates end with the year 9999
            text = str(rows[name].slice(position, 1)).strip("[]\n ")
        values.append(f"{name}={text[:SHOWN_CHARS_MAX]}")
    return f"{sink} rejects the row with {', '.join(values)}: {reason}"


def _save(rows: pa.RecordBatch, folder: str, name: str) -> None:
    content = pa.BufferOutputStream()
    try:
        pq.write_table(pa.table(rows), content)
        StagedFolder(folder).replace(name, content.getvalue().to_pybytes())
    except (OSError, pa.ArrowException) as error:
        raise OutputError(
            f"cannot write rejected rows to {shown_name(folder)}: {reason_of(error)}"
        ) from error
