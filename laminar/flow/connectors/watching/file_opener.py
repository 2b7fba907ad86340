"""Opens the unread files of a watched folder: identifies their content, and gives them types."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.connectors.watching.file_rows import FileRows
from laminar.flow.connectors.watching.file_typing import SAMPLED_FILES_MAX, FileTyping
from laminar.flow.connectors.watching.handover import Handover
from laminar.flow.connectors.watching.lanes import Lane, UnreadFile, rows_of, sample_of, with_rows
from laminar.flow.connectors.watching.last_line import complete_bytes
from laminar.flow.connectors.watching.ledger import Ledger
from laminar.flow.connectors.watching.names import is_compressed
from laminar.flow.connectors.watching.partly_read import PartlyRead, interrupted
from laminar.flow.connectors.watching.repeats import OnRepeat, Repeats, Verdict, may_repeat
from laminar.flow.connectors.watching.row_samples import has_columns, has_sampled_row
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.hive import outer_keys
from laminar.io.location import below
from laminar.io.read.access.input_file import is_of_prefix, tagged_fingerprint
from laminar.io.read.access.remote_file import changed
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import SMALL_BYTES, Rules
from laminar.io.read.sources import SourceFile, local_path, reason
from laminar.io.read.text.csv_dialect import check_layout_kept
from laminar.io.read.text.records import EmptyFileError, TextFile
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import side_by_side
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

PREFETCHED_BYTES_MAX: Final = 8 << 20
"""The estimated size in memory of a small remote file whose rows are read ahead."""

_log = logging.getLogger(__name__)


class OpenFile(NamedTuple):
    """An unread file that is ready to be read. It has no ``facts`` if it has no new rows."""

    file: UnreadFile
    version: Json
    """What ``Lane.done`` records once the file is read. The end of ``batches`` completes it."""
    facts: FileFacts | None = None
    batches: Iterable[tuple[Json, pa.RecordBatch]] = ()
    """The unread rows, with the position after each batch; a list if they are in memory."""
    notes: tuple[str, ...] = ()
    is_renamed: bool = False
    """Whether the file is skipped, because it was read under another name."""
    waits: bool = False
    """Whether nothing can be read or recorded for now."""


_Open: TypeAlias = Callable[..., OpenFile | None]


class FileOpener:
    """Opens the files of the folder ``root``, for one worker."""

    def __init__(
        self,
        root: str,
        rules: Rules,
        watcher: Watcher,
        typing: FileTyping,
        ledger: Ledger,
        on_repeat: OnRepeat,
    ) -> None:
        self._partly_read = PartlyRead(root, rules, watcher)
        self._begun_by_earlier_release = ledger.begun_without_version()
        self._repeats, self._on_repeat = Repeats(root, watcher, ledger), on_repeat
        self.handover = Handover(root, watcher, ledger, self._repeats)
        self._root, self._rules, self._watcher, self._typing = root, rules, watcher, typing
        self._ledger = ledger
        self._outer_keys = () if rules.legacy else outer_keys(root, is_file=False)
        self._noted: set[str] = set()
        self._latest: UnreadFile | None = None
        self.waiting: Sequence[str] = ()
        """The files, of any worker, from which the type of a new column is inferred."""
        self.unfinished: set[str] = set()
        """The files to open again later, even if they do not change."""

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
        for file, ahead in zip(files, prepared, strict=True):
            self._latest = file
            # An earlier file may have added a column since this one was opened.
            is_current = ahead is not None and ahead[0] is self._typing.kept.schema
            opened = ahead[1] if ahead and is_current else None
            opened = opened or open_file(file, may_add_columns=True)
            self._report(file, opened)
            if with_versions and opened and not file.in_table:
                self._track(opened)
            yield None if opened and opened.waits else opened
        self._latest = None

    def abandon_if_rotated(self) -> bool:
        """After an error: whether the file was renamed or emptied, which the next listing shows."""
        file = self._latest
        if file is None or file.in_table or is_uri(self._root):
            return False
        name = file.renamed_to or file.name
        with suppress(FileNotFoundError):
            status = os.stat(below(self._root, name))
            if status.st_ino == self._watcher.trace(name) and status.st_size >= file.size_bytes:
                return False
        file.lane.rewind(file.name)
        return True

    def _opened_ahead(
        self, open_file: _Open, file: UnreadFile
    ) -> tuple[pa.Schema, OpenFile | None]:
        """Runs in any thread. Returns the kept types that applied, and None to try again."""
        kept, opened = self._typing.kept.schema, None
        with suppress(InputError):  # raised again when it is this file's turn
            opened = open_file(file, may_add_columns=False)
        if opened and opened.facts and _is_small(opened.facts):
            opened = opened._replace(batches=list(opened.batches))
        return kept, opened

    def _opened_as_listed(self, file: UnreadFile, *, may_add_columns: bool) -> OpenFile | None:
        if file.in_table is None and file.content is None and file.name not in file.lane.begun:
            with suppress(InputError, OSError):  # the full attempt tells if it is gone or faulty
                source = self._whole_rows(self._watcher.file(file.name), file.name)
                return self._typed(file, source, None, may_add_columns)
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
        try:
            identified = self._identified(file)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise InputError(f"{self._location(file)}: {reason(error)}") from error
        if identified is None:
            return None
        source, version = identified
        open_rows = partial(self._typed, file, source, version, may_add_columns)
        if file.name in file.lane.begun:
            return open_rows()
        for earlier, begun in self._begun_by_earlier_release:
            if self._partly_read.is_renamed_to(earlier, begun, file.name):
                return OpenFile(file, version, is_renamed=True)  # the lane of ``earlier`` reads it
        return self._compared(file, version, open_rows)

    def _identified(self, file: UnreadFile) -> tuple[SourceFile, Json] | None:
        """The part of a file that can be read now, and its version; None if the file is gone."""
        name, begun = file.renamed_to or file.name, file.lane.begun.get(file.name)
        if not self._may_grow(name) or (begun and not is_of_prefix(begun["of"])):
            return self._watcher.identified(name)
        if not os.path.exists(below(self._root, name)):
            return None
        source = self._watcher.file(name)
        if begun and file.renamed_to:
            return replace(source, size_bytes=begun["version"][0], may_grow=True), begun["version"]
        source = self._whole_rows(source, name)
        if begun and source.size_bytes < begun["version"][0]:
            source = replace(source, size_bytes=begun["version"][0])
        identified = self._watcher.identified(name, source.size_bytes)
        return identified and (source, identified[1])

    def _may_grow(self, name: str) -> bool:
        is_text = self._watcher.format_of(name) in ("csv", "json")
        return is_text and not is_compressed(name) and not is_uri(self._root)

    def _whole_rows(self, source: SourceFile, name: str) -> SourceFile:
        """Without a last line that may be growing, and what was added since the listing."""
        if not self._may_grow(name):
            return source
        size_bytes = complete_bytes(source, self._watcher.stamp(name)[0])
        return replace(source, size_bytes=size_bytes, may_grow=True)

    def _compared(self, file: UnreadFile, version: Json, open_rows: _Open) -> OpenFile | None:
        """Open a file at its first row that was not read before."""
        verdict = self._repeats.verdict(file.name, version)
        if verdict.waits:
            return OpenFile(file, version, waits=True)
        if not verdict.matches:
            return self._unmatched(file, version, verdict, open_rows)
        (origin, read, _), is_whole, doubt = verdict.matches[0]
        if doubt and self._on_repeat != "skip":
            opened = open_rows()
            if self._on_repeat == "fail" and opened and any(True for _ in opened.batches):
                raise may_repeat(self._location(file), doubt)
            return opened
        is_redated = is_whole and origin == file.name and read[1] != version[1]
        if is_redated and self._on_repeat == "read" and self._repeats.is_newer_file(origin, read):
            return open_rows()  # an equal delivery
        if is_whole:
            if origin != file.name:
                _log.info("%s is skipped: it was read as %s", self._shown(file), origin)
            known = with_rows(version, rows_of(read), sample_of(read))
            return OpenFile(file, known, is_renamed=origin != file.name)
        return open_rows(after=(origin, read))

    def _unmatched(
        self, file: UnreadFile, version: Json, verdict: Verdict, open_rows: _Open
    ) -> OpenFile | None:
        if self._repeats.predates_rotated_names(file.name, version):
            return OpenFile(file, version)
        opened = open_rows()
        if opened is None or opened.facts is None:
            return opened
        doubt = "" if self._on_repeat == "read" else self._doubt(opened, verdict)
        if doubt and self._on_repeat == "fail":
            raise may_repeat(self._location(file), doubt)
        if doubt:
            _log.warning("%s is skipped: it %s", self._shown(file), doubt)
            samples = (sample_of(record.version) or "" for record in verdict.suspects)
            return OpenFile(file, with_rows(version, None, next(samples, "")))
        self.handover.read_as_new(file.name, version)
        return opened

    def _doubt(self, opened: OpenFile, verdict: Verdict) -> str:
        """Why a file that starts with no recorded content may still have rows that were read."""
        name, rows = opened.file.name, opened.batches
        if 0 < opened.version[1] <= self._ledger.forgotten_ns and not opened.file.content:
            return "is as old as files that were read and forgotten (if it is new, touch it)"
        if verdict.doubt and any(True for _ in rows):
            return verdict.doubt
        if doubt := verdict.unsampled_doubt(name):
            return doubt
        sample = "".join(sample_of(record.version) or "" for record in verdict.suspects)
        if not (sample and isinstance(rows, FileRows)):
            return ""
        earlier = verdict.suspects[0].name
        if earlier == name and rows.columns and not has_columns(sample, rows.columns):
            return "was replaced with other columns, which cannot be compared"
        if has_sampled_row(rows.all(), sample):
            return f"has rows that were read from {earlier}, but does not just add rows to its end"
        return ""

    def _typed(
        self,
        file: UnreadFile,
        source: SourceFile,
        version: Json,
        may_add_columns: bool,
        after: tuple[str, Json] | None = None,
    ) -> OpenFile | None:
        """``after`` is the name and version of the file whose rows this one starts with."""
        samples = partial(self._samples, self.waiting) if may_add_columns else None
        try:
            typed = self._typing.of(file.name, self._as_input(source), samples)
        except EmptyFileError as error:
            is_waiting = source.size_bytes < file.size_bytes
            notes = () if is_waiting else (f"empty files skipped: 1 ({error})",)
            return OpenFile(file, version and with_rows(version, 0, ""), notes=notes)
        if typed is None:
            return None
        identity = tagged_fingerprint(source.size_bytes, source.tag)
        if source.tag and self._rules.since_0_4 and typed.facts.fingerprint != identity:
            raise changed(source.name)
        if after and typed.facts.head and rows_of(after[1]):
            text = TextFile(source.name, rules=self._rules)
            check_layout_kept(text, self._typing.options.csv, typed.facts.head, after[1][0])
        rows = FileRows(typed, self._typing, version, file.lane.begun.get(file.name), after)
        return OpenFile(file, rows.version, typed.facts, rows, typed.notes)

    def _track(self, opened: OpenFile) -> None:
        name = opened.file.renamed_to or opened.file.name
        is_cut = self._may_grow(name) and opened.version[0] < opened.file.size_bytes
        if is_cut and not (opened.file.renamed_to or opened.waits or name in self.unfinished):
            _log.warning(
                "the last line of %s has no line end, and waits until the file is closed",
                self._shown(opened.file),
            )
        if is_cut or opened.waits:
            self.unfinished.add(name)
        else:
            self.unfinished.discard(name)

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

    def _shown(self, file: UnreadFile) -> str:
        return without_secrets(self._location(file))

    def _as_input(self, file: SourceFile) -> SourceFile:
        return replace(file, rules=self._rules, outer_keys=self._outer_keys)

    def _samples(self, names: Sequence[str]) -> Iterator[SourceFile]:
        for name in names[:: len(names) // SAMPLED_FILES_MAX + 1]:
            with suppress(InputError, OSError):  # its own worker reports that
                yield self._as_input(self._whole_rows(self._watcher.file(name), name))


def _is_small(facts: FileFacts) -> bool:
    rows = facts.inspected_rows or sum(piece.rows or 0 for piece in facts.pieces)
    return facts.source.size_bytes <= SMALL_BYTES and rows * facts.row_bytes <= PREFETCHED_BYTES_MAX
