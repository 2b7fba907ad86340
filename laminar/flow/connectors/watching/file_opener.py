"""Opens the unread files of a watched folder: identifies their content, and gives them types."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.piece_reader import PieceReader
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.connectors.watching.departures import Departures
from laminar.flow.connectors.watching.file_typing import SAMPLED_FILES_MAX, FileTyping, Typed
from laminar.flow.connectors.watching.lanes import Lane, UnreadFile, inode_of, missing_since
from laminar.flow.connectors.watching.partly_read import PartlyRead, interrupted
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.hive import outer_keys
from laminar.io.location import below
from laminar.io.read.access.input_file import tagged_fingerprint
from laminar.io.read.access.remote_file import changed
from laminar.io.read.dataset import split_of
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import SMALL_BYTES, Rules
from laminar.io.read.sources import SourceFile, local_path
from laminar.io.read.text.records import EmptyFileError
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import side_by_side
from laminar.support.redaction import without_secrets

PREFETCHED_BYTES_MAX: Final = 8 << 20
"""The estimated size in memory of a small remote file whose rows are read ahead."""
TOUCHED_NAMED_MAX: Final = 10
"""Copying a folder can give all its files a new time."""

_DELIVERED_AGAIN: Final = (
    "is back with the content that was read before, but with a new modification time: it is read "
    "as a new delivery, so its rows repeat"
)
_SAME_CONTENT: Final = (
    "has a new modification time but the same content, and is skipped: if it is a new delivery, "
    "give each delivery a name of its own"
)
_RENAMED: Final = "is skipped, because it was read under its earlier name"
_EMPTIED: Final = "was emptied after it was read: if the folder has a copy of it, its rows repeat"
_CHANGED: Final = (
    "has changed since it was read, and is read again from its first row, so rows may repeat. To "
    "wait for files that are still being written, pass min_age_s or pattern to flow.folder"
)

_log = logging.getLogger(__name__)


class OpenFile(NamedTuple):
    """An unread file that is ready to be read. It has no ``facts`` if it has no new rows."""

    file: UnreadFile
    version: Json
    """What ``Lane.done`` records once the file is read."""
    facts: FileFacts | None = None
    batches: Iterable[tuple[Json, pa.RecordBatch]] = ()
    """The unread rows, with the position after each batch; a list if they are in memory."""
    notes: tuple[str, ...] = ()
    warning: str = ""
    """Follows the name of a file that is, or may be, one that was read before."""

    @property
    def is_renamed(self) -> bool:
        """Whether the file is skipped, because it was read under another name."""
        return self.warning.startswith(_RENAMED)


class FileOpener:
    """Opens the files of the folder ``root``, for one worker."""

    def __init__(
        self, root: str, rules: Rules, watcher: Watcher, typing: FileTyping, departures: Departures
    ) -> None:
        self._departures = departures
        self._partly_read = PartlyRead(root, rules, watcher)
        self._root, self._rules, self._watcher, self._typing = root, rules, watcher, typing
        self._outer_keys = () if rules.legacy else outer_keys(root, is_file=False)
        self._noted: set[str] = set()
        self.waiting: Sequence[str] = ()
        """The files, of any worker, from which the type of a new column is inferred."""

    def continued(self, lane: Lane, name: str) -> UnreadFile:
        """A partly read file, wherever it is now. Raises :class:`~laminar.errors.InputError`."""
        present = self._partly_read.present_name(name, lane.begun[name])
        if present is None:
            raise interrupted(below(self._root, name), is_gone=name not in self._watcher)
        renamed_to = None if present == name else present
        return UnreadFile(lane, name, self._watcher.stamp(present)[0], renamed_to=renamed_to)

    def each(
        self, files: Sequence[UnreadFile], *, with_versions: bool = True
    ) -> Iterator[OpenFile | None]:
        """The files in order; None for one that is gone. Remote ones are opened ahead.

        The version of a local file costs a pass over all its bytes.
        """
        open_file = self._opened if with_versions else self._opened_as_listed
        prepared: Iterable[tuple[pa.Schema, OpenFile | None] | None] = [None] * len(files)
        if len(files) > 1 and local_path(self._location(files[0])) is None:
            prepared = side_by_side(partial(self._opened_ahead, open_file), files)
        touched = 0
        for file, ahead in zip(files, prepared, strict=True):
            # An earlier file may have added a column since this one was opened.
            is_current = ahead is not None and ahead[0] is self._typing.kept.schema
            opened = ahead[1] if ahead and is_current else None
            opened = opened or open_file(file, may_add_columns=True)
            self._report(file, opened)
            if with_versions and opened and opened.warning:
                is_touched = opened.warning == _SAME_CONTENT
                touched += is_touched
                if not is_touched or touched <= TOUCHED_NAMED_MAX:
                    _log.warning("%s %s", without_secrets(self._location(file)), opened.warning)
            yield opened
        if touched > TOUCHED_NAMED_MAX:
            root = without_secrets(self._root)
            _log.warning("%s: %d files with the same content as before are skipped", root, touched)

    def _opened_ahead(
        self, open_file: Callable[..., OpenFile | None], file: UnreadFile
    ) -> tuple[pa.Schema, OpenFile | None]:
        """Runs in any thread. Returns the kept types that applied, and None to try again."""
        kept, opened = self._typing.kept.schema, None
        with suppress(InputError):  # raised again when it is this file's turn
            opened = open_file(file, may_add_columns=False)
        if opened and opened.facts and _is_small(opened.facts):
            opened = opened._replace(batches=list(opened.batches))
        return kept, opened

    def _opened_as_listed(self, file: UnreadFile, *, may_add_columns: bool) -> OpenFile | None:
        if file.in_table is None and file.content is None:
            with suppress(InputError):  # the full attempt tells whether it is gone or faulty
                return self._typed(file, self._watcher.file(file.name), None, may_add_columns)
        return self._opened(file, may_add_columns=may_add_columns)

    def _opened(self, file: UnreadFile, *, may_add_columns: bool) -> OpenFile | None:
        if file.in_table is not None:
            try:
                return self._typed(file, file.in_table, None, may_add_columns)
            except InputError as error:
                if not isinstance(error.__cause__, FileNotFoundError):
                    raise
                raise InputError(
                    f"{file.in_table.name} has unread rows of its table, but was deleted, as by "
                    f"VACUUM or an expiry of snapshots: restore it, or {START_OVER}"
                ) from error
        if (identified := self._watcher.identified(file.renamed_to or file.name)) is None:
            return None
        source, version = identified
        is_read, warning = self._compared(file, version)
        if is_read:
            return OpenFile(file, version, warning=warning)
        opened = self._typed(file, source, version, may_add_columns)
        if opened is None:
            return None
        if opened.facts is None:
            warning = _EMPTIED if warning == _CHANGED else ""
        return opened._replace(warning=warning)

    def _compared(self, file: UnreadFile, version: Json) -> tuple[bool, str]:
        """Whether the rows of a file were read before, and its :attr:`OpenFile.warning`."""
        if file.name in file.lane.begun:
            return False, ""
        before = file.lane.done.get(file.name)
        is_equal = file.content == version[-1]
        if before and is_equal and before[:2] == version[:2]:  # it was only hidden
            return True, ""
        for earlier, begun in self._departures.partly_read(file.name):
            if self._partly_read.is_renamed_to(earlier, begun, file.name):
                return True, f"{_RENAMED} {earlier}"  # whose lane reads the rest
        origin = self._departures.origin_of(file.name, version)
        if origin and origin.is_certain and origin.name != file.name:
            return True, f"{_RENAMED} {origin.name}"
        if before and is_equal:
            return self._compared_to_equal(before, version)
        if before and before[0] and self._has_changed(file.name, before, version):
            return False, _CHANGED
        if origin:
            return False, (
                f"is read as a new file. If it was moved from {origin.name}, its rows may repeat: "
                "move finished files out of the watched folder"
            )
        return False, ""

    def _has_changed(self, name: str, before: Json, version: Json) -> bool:
        """False for a new file that only has the name of one that was removed or rotated."""
        if not self._has_left(before, version):
            return True
        return before[0] < version[0] and self._watcher.has_grown_from(name, before)

    def _has_left(self, before: Json, version: Json) -> bool:
        is_replaced = inode_of(before) not in (0, inode_of(version))
        is_rotated = is_replaced and self._watcher.has_file(before)
        return is_rotated or missing_since(before) is not None

    def _compared_to_equal(self, before: Json, version: Json) -> tuple[bool, str]:
        """Like :meth:`_compared`, for a file that differs from ``before`` only in its time."""
        if self._has_left(before, version):
            return False, _DELIVERED_AGAIN
        return True, _SAME_CONTENT

    def _typed(
        self, file: UnreadFile, source: SourceFile, version: Json, may_add_columns: bool
    ) -> OpenFile | None:
        samples = partial(self._samples, self.waiting) if may_add_columns else None
        try:
            typed = self._typing.of(file.name, self._as_input(source), samples)
        except EmptyFileError as error:
            return OpenFile(file, version, notes=(f"empty files skipped: 1 ({error})",))
        if typed is None:
            return None
        identity = tagged_fingerprint(source.size_bytes, source.tag)
        if source.tag and self._rules.since_0_4 and typed.facts.fingerprint != identity:
            raise changed(source.name)
        batches = self._batches(typed, file.lane.begun.get(file.name))
        return OpenFile(file, version, typed.facts, batches, typed.notes)

    def _batches(self, typed: Typed, begun: Json) -> Iterator[tuple[Json, pa.RecordBatch]]:
        facts, typing = typed.facts, self._typing
        start = begun or {"of": facts.fingerprint, "piece": 0, "rows": 0}
        if start["of"] != facts.fingerprint:
            raise interrupted(facts.source.name, is_gone=False)
        reader = PieceReader(typed.schema, typing.columns, facts.row_bytes, typing.options)
        for number in range(start["piece"], len(facts.pieces)):
            rows = start["rows"] if number == start["piece"] else 0
            for batch in reader.read([split_of(facts, [facts.pieces[number]])], rows):
                rows += batch.num_rows
                yield {"of": facts.fingerprint, "piece": number, "rows": rows}, batch

    def _report(self, file: UnreadFile, opened: OpenFile | None) -> None:
        location = self._location(file)
        if opened is None:
            if file.name in file.lane.begun:
                raise interrupted(location, is_gone=True)
            if file.content is None:
                _log.warning("%s was moved away before it was read", without_secrets(location))
            return
        for note in opened.notes:
            if note not in self._noted:
                text = f"{location}: {note}" if opened.facts else note
                _log.warning("%s", without_secrets(text))
        if opened.facts is not None:
            self._noted = set(opened.notes)

    def _location(self, file: UnreadFile) -> str:
        return file.in_table.name if file.in_table else below(self._root, file.name)

    def _as_input(self, file: SourceFile) -> SourceFile:
        return replace(file, rules=self._rules, outer_keys=self._outer_keys)

    def _samples(self, names: Sequence[str]) -> Iterator[SourceFile]:
        for name in names[:: len(names) // SAMPLED_FILES_MAX + 1]:
            with suppress(InputError):  # its own worker reports that
                yield self._as_input(self._watcher.file(name))


def _is_small(facts: FileFacts) -> bool:
    rows = facts.inspected_rows or sum(piece.rows or 0 for piece in facts.pieces)
    return facts.source.size_bytes <= SMALL_BYTES and rows * facts.row_bytes <= PREFETCHED_BYTES_MAX
