"""Marks: the last transaction that each writer has published in a folder.

A mark is an empty file named like its transaction, in a hidden folder. Readers of a folder skip
empty files; polars would refuse others, even if they are hidden.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from laminar.errors import OutputError
from laminar.flow.connectors.output_check import (
    NO_COMMIT,
    CheckedSink,
    CommitId,
    LastCommit,
    OutputCheck,
    Receipt,
)
from laminar.flow.connectors.output_types import published_files
from laminar.io.write.segments import SegmentStore

MARKS: Final = "published"
RECOVERED: Final = ".recovered"
"""Follows the name of a writer whose pending files a recovery publishes."""
_ACCEPTED: Final = "accepted"


class Mark(NamedTuple):
    """``name`` is ``WRITER-NUMBER``, and a writer's name starts with its epoch."""

    commit: CommitId
    name: str
    writer: str

    @property
    def accepts_loss(self) -> bool:
        """Whether a user has created it, to continue without the rows up to ``commit``."""
        return self.writer.partition("-")[2] == _ACCEPTED


def read_marks(store: SegmentStore) -> list[Mark]:
    """All marks, oldest first."""
    names = store.files.names(store.prefix + MARKS)
    found = (re.fullmatch(r"(\d+-.+)-\d+", name) for name in names)
    return sorted(Mark(CommitId.of(match[0]), match[0], match[1]) for match in found if match)


def last_marked(marks: Iterable[Mark]) -> LastCommit:
    """The latest commit of any writer."""
    if (last := max(marks, default=None)) is None:
        return LastCommit()
    return LastCommit(last.commit, "" if last.accepts_loss else last.writer.removesuffix(RECOVERED))


def write_mark(store: SegmentStore, writer: str, number: int, marks: Iterable[Mark]) -> None:
    """Replace the writer's earlier ``marks``."""
    folder = store.prefix + MARKS
    store.files.replace(f"{folder}/{writer}-{number}", b"")
    earlier = (mark for mark in marks if mark.writer == writer and mark.commit.number < number)
    store.files.delete(f"{folder}/{mark.name}" for mark in earlier)


def is_marked(marks: Iterable[Mark], writer: str, number: int) -> bool:
    """Whether the writer has begun to publish this transaction, or a later one."""
    return any(mark.writer == writer and mark.commit.number >= number for mark in marks)


def is_overdue(segment: str, marks: Sequence[Mark]) -> bool:
    """Whether a segment's writer, or its recovery, has begun to publish its transaction."""
    commit, writer = CommitId.of(segment), segment.rpartition("-")[0]
    if commit == NO_COMMIT:
        return False
    return any(is_marked(marks, name, commit.number) for name in (writer, writer + RECOVERED))


def is_settled(commit: CommitId, marks: Iterable[Mark]) -> bool:
    """Whether a later checkpoint has been published, or the loss of this one accepted."""
    return any(
        mark.commit > commit or (mark.accepts_loss and mark.commit == commit) for mark in marks
    )


def number_in_file(store: SegmentStore, writer: str) -> int:
    """The mark of formats 1 and 2; -1 if there is none."""
    try:
        with store.files.open(f"{store.prefix}{writer}.published") as file:
            return int(file.read())
    except FileNotFoundError:
        return -1


def check_folder(
    sink: CheckedSink, store: SegmentStore, check: OutputCheck, *, is_new: bool
) -> bool:
    """Compare a Parquet folder with the job's store; see :mod:`.output_check`.

    Returns whether the user has accepted a difference between them.
    """
    marks = read_marks(store)
    last, expected = last_marked(marks), check.expected(sink)
    names = map(os.path.basename, published_files(store.files))
    is_predecessor = False
    if not is_new and last.id == NO_COMMIT:  # earlier releases deleted marks
        last = LastCommit.among(names)
    elif check.predates_receipts and not is_new:
        # An earlier release may have started over beside the marks of its predecessor.
        is_predecessor = not any(name.startswith(last.writer) for name in names)
    if expected and (last.id < expected.commit or _lacks_writer(marks, expected)):
        raise lacks_rows(sink, store, check)
    if expected and check.requires_rows and not any(published_files(store.files)):
        raise check.missing_output(sink)
    hint = f". To empty this one, also delete {sink}/{store.prefix}{MARKS}" if is_new else ""
    check.check_not_ahead(sink, last, is_predecessor=is_predecessor, hint=hint)
    is_behind = any(mark.accepts_loss and mark.commit == last.id for mark in marks)
    return is_behind or check.run.allow_duplicates


def _lacks_writer(marks: Sequence[Mark], expected: Receipt) -> bool:
    if not marks or is_settled(expected.commit, marks):
        return False
    return not all(is_marked(marks, writer, expected.commit.number) for writer in expected.writers)


def lacks_rows(output: object, store: SegmentStore, check: OutputCheck) -> OutputError:
    """The error for an output that is behind the job's store."""
    history = check.run.history
    epoch = history.checkpoint.epoch if history.checkpoint else 0
    mark = f"{epoch:06}-{_ACCEPTED}-{(history.restores or 0) - epoch}"
    return check.lacks_rows(output, f"{output}/{store.prefix}{MARKS}/{mark}")
