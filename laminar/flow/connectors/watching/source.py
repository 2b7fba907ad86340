"""A watched folder as a source: its files, each once, and the appends to its tables."""

from __future__ import annotations

import json
import logging
import math
import os
import time
import zlib
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.commit_order import unordered
from laminar.flow.connectors.kept_types import KeptTypes
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.piece_reader import LANES, recorded
from laminar.flow.connectors.source_context import FIRST_RUN, READING, Outputs, SourceContext
from laminar.flow.connectors.sources import FolderItem, Item, Source, WatchedSource
from laminar.flow.connectors.watching.backlog import NO_ROWS, BacklogReader
from laminar.flow.connectors.watching.file_filter import ALL_FILES, FileFilter
from laminar.flow.connectors.watching.file_opener import FileOpener
from laminar.flow.connectors.watching.file_typing import FileTyping
from laminar.flow.connectors.watching.lanes import (
    MISSING_SINCE,
    Lane,
    Segments,
    UnreadFile,
    lane_of,
    missing_since,
    restored_lanes,
)
from laminar.flow.connectors.watching.ledger import Ledger, lane_positions
from laminar.flow.connectors.watching.remote_watcher import RemoteWatcher
from laminar.flow.connectors.watching.repeats import OnRepeat, may_repeat
from laminar.flow.connectors.watching.tables import TableFollower, latest_version
from laminar.flow.connectors.watching.watcher import FolderWatcher, Watcher
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.io.hive import Keys, columns_of, keys_of
from laminar.io.input_options import InputOptions
from laminar.io.location import below, display_name
from laminar.io.naming import natural_key
from laminar.io.read.discovery import ICEBERG_METADATA, file_log_at
from laminar.io.read.globs import WILDCARD
from laminar.io.read.inspection import check_report_path
from laminar.io.read.listing import has_prefix
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import Rules
from laminar.io.read.tables.opening import open_version
from laminar.io.read.tables.versions import Version
from laminar.state.snapshot import Json
from laminar.support.paths import is_uri
from laminar.support.redaction import redacted_repr

LISTED_MAX: Final = 32
LISTED_WHEN_IDLE_MAX: Final = 2
"""The files that a position lists itself; see :mod:`.lanes`."""

SEGMENTS_PER_SWEEP: Final = 64
REVIEW_INTERVAL_S: Final = 3600.0
"""How often a continuous job checks which of its completed files are missing."""

RETRY_INTERVAL_S: Final = 1.0
"""The least time after which a file that waits is opened again."""

REMOTE_POLL_INTERVAL_S: Final = 1.0
PAUSE_PER_LISTING: Final = 10
"""After a remote listing, or files that have grown, a worker pauses this many times as long."""
PAUSE_S_MAX: Final = 120.0

_log = logging.getLogger(__name__)


class Available(NamedTuple):
    """What a folder had when a scheduled run began. All workers and epochs use this listing."""

    watcher: Watcher
    names: list[str]
    versions: dict[str, Version]
    """By the directory of each table."""
    segments: dict[str, bytes]
    """Those that planning has read from the store, which workers then need not."""


@redacted_repr
@dataclass(frozen=True, slots=True)
class Folder(WatchedSource):
    """A folder or a prefix to which files or rows are added; or a table."""

    path: str
    columns: tuple[str, ...] | None
    kind: str = "folder"
    ordered: bool = True
    options: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes
    rules: Rules = Rules.CURRENT
    text_keys: tuple[str, ...] = ()
    """The partition columns that were text when the job first started; they stay text."""
    skip_changes: bool = False
    on_repeat: OnRepeat = "fail"
    outputs: Outputs = Outputs()  # noqa: RUF009 - a value that never changes
    available: Available | None = None
    wanted: FileFilter = ALL_FILES
    known_as: str = ""
    """Set if a job has planned the source; see :mod:`..known_paths`."""

    @property
    def is_remote(self) -> bool:
        """Whether ``path`` is in a bucket, or names a table of an Iceberg catalog."""
        return is_uri(self.path) or self.path.startswith("iceberg:")

    @property
    def display(self) -> str:
        """``path`` without credentials and options, which may change between runs."""
        return display_name(self.path).rstrip("/") if is_uri(self.path) else self.path

    @property
    def store_prefix(self) -> str:
        """Starts this folder's objects in the store; a user's source may read several folders."""
        return f"{zlib.crc32(os.fsencode(self.known_as or self.display)):08x}/"

    def planned(self) -> tuple[Source, Json]:
        facts, rules, outputs, available_now = FIRST_RUN.get()
        self._check_exists(is_first_run=facts is None)
        self._check_log(None if self.path.startswith("iceberg:") else file_log_at(self.path))
        check_report_path(self.options.bad_rows, [self.path])
        wanted = self.wanted.excluding(self.path, outputs, may_cycle=self.on_repeat == "read")
        folder = replace(self, wanted=wanted)
        available = folder._available() if available_now else None
        if facts is None and not rules.legacy:
            text = _text_keys(available.names if available else folder.watcher().poll())
        else:
            text = tuple(facts.get("text", ())) if isinstance(facts, Mapping) else ()
        more = recorded(self.options, rules)
        if text:
            more["text"] = text
        if not rules.since_0_4:
            outputs = Outputs(
                needs_order=outputs.needs_order, has_one_reader=outputs.has_one_reader
            )
        name = known_name(self.display)
        planned = replace(
            folder,
            known_as=name,
            text_keys=text,
            rules=rules,
            outputs=outputs,
            available=available,
        )
        return planned, {name: "folder", **more} if more else name

    def splits(self) -> Sequence[str]:
        return [str(lane) for lane in range(LANES)]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`~laminar.flow.connectors.sources.Source`, and :class:`.lanes.Lane`."""
        reading = _Reading(self, positions)
        if self.available is not None:
            yield from reading.poll()
            yield from reading.finish()
            return
        while True:
            if reading.is_due and (yield from reading.poll()):
                continue
            yield from reading.tidy()
            yield None

    def has_unread(self, positions: Mapping[str, Json], context: SourceContext) -> bool:
        if self.available is None:
            return True
        watcher, names, versions, segments = self.available
        lanes = restored_lanes(positions, Segments(context, self.store_prefix, segments))
        if any(_unread_files(reversed(names), lanes, watcher)):
            return True
        now_s = int(time.time())
        for lane in lanes.values():  # a run must also record what is missing
            lane.tables |= {key: {"version": version} for key, version in versions.items()}
            lane.review_tables(versions, now_s)
            if lane.begun or lane.review_files(watcher, now_s) or lane.has_unreported_changes:
                return True
        return False

    def watcher(self) -> Watcher:
        """A watcher that has seen no file yet."""
        kind = RemoteWatcher if self.is_remote else FolderWatcher
        return kind(self.path, self.options.format, self.wanted)

    def report_notes(self, watcher: Watcher) -> None:
        """Log what a listing has skipped. Raises :class:`~laminar.errors.InputError`."""
        self._check_log(min(watcher.unread_logs, default=None))
        for note in watcher.take_notes():
            _log.warning("%s: %s", self.display, note)

    def _check_log(self, log: str | None) -> None:
        if log and self.on_repeat != "read":
            raise InputError(
                f"{self.display} has the commit log {log}, which a stream does not read, so "
                "uncommitted or replaced files may repeat rows: pass "
                'on_repeat="read" to flow.folder to read all files'
            )

    def _check_exists(self, *, is_first_run: bool) -> None:
        if self.path.startswith("iceberg:"):
            open_version("Iceberg", self.path)
        elif self.display.endswith(ICEBERG_METADATA):
            raise InputError(
                f"{self.display} is one version of a table: to follow the table, pass "
                "iceberg:CATALOG.NAMESPACE.TABLE"
            )
        elif not self.is_remote:
            if not os.path.isdir(self.path):
                raise InputError(f"{self.path}: not a folder")
        elif not has_prefix(self.path):  # a prefix exists only while it has objects
            if WILDCARD.search(self.display):
                raise InputError(f"{self.display}: flow.folder takes a prefix without wildcards")
            if is_first_run:
                _log.warning("%s has no objects yet", self.display)

    def _available(self) -> Available:
        watcher = self.watcher()
        names = watcher.poll()
        self.report_notes(watcher)
        latest = {key: latest_version(self.path, key) for key in watcher.tables}
        versions = {key: version for key, version in latest.items() if version is not None}
        return Available(watcher, names, versions, {})


class _Reading:
    """One worker's share of a folder during one epoch."""

    def __init__(self, folder: Folder, positions: Mapping[str, Json]) -> None:
        self._folder, self._context = folder, READING.get()
        self._prefix = folder.store_prefix
        self._times = self._context.event_times if self._context else None
        loaded = folder.available.segments if folder.available else None
        self._segments = Segments(self._context, self._prefix, loaded) if self._context else None
        self._lanes = restored_lanes(positions, self._segments)
        self._watcher = folder.available.watcher if folder.available else folder.watcher()
        self._followers: dict[str, TableFollower] = {}
        store, prefix = (self._context.store, self._context.prefix) if self._context else (None, "")
        self._kept = KeptTypes(store, f"{prefix}{self._prefix}types/")
        typing = FileTyping(
            folder.options, folder.columns, folder.text_keys, folder.outputs, self._kept, Siblings()
        )
        is_continuous = folder.available is None
        self._ledger = Ledger(
            self._watcher, self._lanes, self._context, self._segments, is_continuous=is_continuous
        )
        self._opener = FileOpener(
            folder.path, folder.rules, self._watcher, typing, self._ledger, folder.on_repeat
        )
        self._postponed: list[str] = []
        """The changed files of an earlier listing whose backlog was not read."""
        self._due_at = self._review_at = self._retry_at = time.monotonic()

    @property
    def is_due(self) -> bool:
        """Whether to :meth:`poll` now."""
        return time.monotonic() >= self._due_at

    def poll(self) -> Generator[Item, None, bool]:
        """Yield the rows that are new, and return whether there were new files or commits."""
        if not self._lanes:
            return False
        listed_us = time.time_ns() // 1000
        changed, tables = self._listing()
        backlog = self._backlog(changed, tables)
        any_lane = next(iter(self._lanes.values()))
        listed = [self._watcher.clock_ns, [*map(int, self._lanes)]]
        must_wait = self._opener.handover.must_wait(backlog)
        if must_wait or (self._ledger.is_shared and any_lane.listed != listed):
            any_lane.listed = listed
            yield self._holding_watermark(any_lane)
        if must_wait:
            self._postponed = changed
            return False
        self._followers = {key: self._followers.get(key) or self._follower(key) for key in tables}
        for follower in self._followers.values():
            backlog += follower.unread()
        if not (yield from self._rows(backlog)):
            self._postponed, self._followers = changed, {}
            yield self._holding_watermark(any_lane)
            return True
        has_moved = any(file.name not in self._opener.unfinished for file in backlog)
        for follower in self._followers.values():
            for lane in follower.advance():
                has_moved = True
                yield lane.item(NO_ROWS)
        if time.monotonic() >= self._review_at:
            self._review_at = time.monotonic() + REVIEW_INTERVAL_S
            for lane in self._lanes.values():
                lane.forget(lane.review_files(self._watcher, int(time.time())))
                self._compact(lane, LISTED_MAX)
            self._ledger.rebuild()
        if self._times is not None:
            yield FolderItem.of(any_lane.item(NO_ROWS), END_OF_TIME, listed_us=listed_us)
        return has_moved

    def finish(self) -> Iterator[Item]:
        """End a scheduled run, which may never read enough files for the usual clean-ups."""
        yield from self.tidy()
        if self._segments and self._segments.written:
            self._segments.sweep(self._lanes)

    def tidy(self) -> Iterator[Item]:
        """Shorten the positions, which every checkpoint of an idle job repeats, and report them."""
        if self._segments is None:
            return
        for lane in self._lanes.values():
            if len(lane.done.maps[0]) > LISTED_WHEN_IDLE_MAX:
                self._compact(lane, LISTED_WHEN_IDLE_MAX)
            if lane.has_unreported_changes:
                yield lane.item(NO_ROWS)

    def _rows(self, backlog: Sequence[UnreadFile]) -> Generator[Item, None, bool]:
        """Returns False if a file was rotated meanwhile, so that a new listing is needed."""
        began = time.thread_time()
        compact = partial(self._compact, listed_max=LISTED_MAX)
        reader = BacklogReader(self._opener, self._times, compact)
        try:
            yield from reader.items(backlog, keeps_order=self._folder.outputs.has_one_reader)
        except InputError:
            if self._folder.available is None and self._opener.abandon_if_rotated():
                return False
            raise
        pause_s = min(PAUSE_S_MAX, PAUSE_PER_LISTING * (time.thread_time() - began))
        if backlog and all(file.name in self._opener.unfinished for file in backlog):
            self._retry_at = time.monotonic() + max(RETRY_INTERVAL_S, pause_s)
        if backlog and all(file.content for file in backlog):  # they were parsed from their start
            self._due_at = max(self._due_at, time.monotonic() + pause_s)
        return True

    def _holding_watermark(self, lane: Lane) -> Item:
        item = lane.item(NO_ROWS)
        return item if self._times is None else FolderItem.of(item, BEGIN_OF_TIME)

    def _backlog(self, changed: list[str], tables: Collection[str]) -> list[UnreadFile]:
        """This worker's unread files outside tables: the partly read ones, then oldest first."""
        backlog = [
            self._opener.continued(lane, name)
            for lane in self._lanes.values()
            for name in lane.begun
            if name in self._watcher or not any(_is_in_table(name, key) for key in tables)
        ]
        in_place = {file.name for file in backlog if not file.renamed_to}
        names = (name for name in changed if name not in in_place)
        backlog += _unread_files(names, self._lanes, self._watcher)
        backlog = [file for file in backlog if not self._is_of_missing_table(file, tables)]
        for lane in self._lanes.values():
            lane.review_tables(tables, int(time.time()))
        handover = self._opener.handover
        self._ledger.update(changed, needs_checkpoint=bool(backlog) or handover.needs_checkpoint)
        handover.confirm()
        self._opener.waiting = changed
        if self._folder.is_remote and self._kept.schema:  # spares requests for old objects
            self._opener.waiting = [file.name for file in backlog]
        return backlog

    def _is_of_missing_table(self, file: UnreadFile, tables: Collection[str]) -> bool:
        """Without its log, the files of a table would look like new ones."""
        if not file.name.endswith(".parquet") or file.name in file.lane.begun:
            return False
        for key in file.lane.tables.keys() - tables:
            missing_s = file.lane.tables[key].get(MISSING_SINCE, math.inf)
            is_older = self._watcher.stamp(file.name)[1] // 10**9 <= missing_s
            if _is_in_table(file.name, key) and is_older:
                if self._folder.on_repeat == "fail":
                    doubt = "is in a followed table whose log is missing (restore the log)"
                    raise may_repeat(below(self._folder.display, file.name), doubt)
                return self._folder.on_repeat == "skip"
        return False

    def _listing(self) -> tuple[list[str], list[str]]:
        """The files that are new to this reader, and all tables."""
        if (available := self._folder.available) is not None:
            return available.names, list(available.versions)
        began = time.monotonic()
        changed = self._watcher.poll()
        if self._folder.is_remote:
            pause_s = PAUSE_PER_LISTING * (time.monotonic() - began)
            self._due_at = began + max(REMOTE_POLL_INTERVAL_S, min(PAUSE_S_MAX, pause_s))
        if "0" in self._lanes:
            self._folder.report_notes(self._watcher)
        return self._with_earlier(changed), self._watcher.tables

    def _with_earlier(self, changed: list[str]) -> list[str]:
        """``changed`` and the files that earlier polls have left unread, oldest first."""
        watcher = self._watcher
        earlier, self._postponed = self._postponed, []
        self._opener.unfinished = {name for name in self._opener.unfinished if name in watcher}
        # Rows of a file that waits must not be overtaken by those of its successor.
        if self._opener.unfinished and (changed or time.monotonic() >= self._retry_at):
            earlier = [*earlier, *self._opener.unfinished]
            self._retry_at = time.monotonic() + RETRY_INTERVAL_S
        if not earlier:
            return changed
        names = {*changed, *filter(watcher.is_ready, earlier)}
        return sorted(names, key=lambda name: (watcher.stamp(name)[1], natural_key(name)))

    def _compact(self, lane: Lane, listed_max: int) -> None:
        lane.compact(listed_max)
        if self._segments and self._segments.written >= SEGMENTS_PER_SWEEP:
            self._segments.sweep(self._lanes)

    def _follower(self, key: str) -> TableFollower:
        folder = self._folder
        if folder.outputs.needs_order and len(self._lanes) < LANES:
            raise unordered(folder.display, "several workers read the table")
        return TableFollower(
            folder.path,
            key,
            self._lanes,
            self._agreed,
            self._read_before,
            skip_changes=folder.skip_changes,
            on_repeat=folder.on_repeat,
            outputs=folder.outputs,
            until=folder.available.versions[key] if folder.available else None,
        )

    def _agreed(self, name: str, value: Json) -> Json:
        if self._context is None:
            return value
        key = f"{self._prefix}start-{zlib.crc32(name.encode()):08x}"
        return json.loads(self._context.agreed(key, json.dumps(value).encode()))

    def _read_before(self) -> set[str]:
        """The files that this worker's lanes, or the restored positions of any worker, list."""
        names = {name for lane in self._lanes.values() for name in (*lane.done, *lane.begun)}
        restored = self._context.restored if self._context else None
        for position in lane_positions(restored):
            names.update(position["done"])
            if position.get("file"):
                names.add(position["file"])
        return names


def _is_in_table(name: str, table: str) -> bool:
    return table == "." or name.startswith(f"{table}/")


def _text_keys(names: Iterable[str]) -> tuple[str, ...]:
    """The partition columns whose values in these files are text."""
    values: dict[str, list[tuple[str, Keys]]] = {}
    for name in names:
        for key, value in keys_of(name):
            if value is not None:
                values.setdefault(key, []).append((name, ((key, value),)))
    return tuple(key for key in values if columns_of(values[key]).types == [pa.string()])


def _unread_files(
    names: Iterable[str], lanes: Mapping[str, Lane], watcher: Watcher
) -> Iterator[UnreadFile]:
    """The files of ``lanes`` that were not read with their present size and time, or are back."""
    for name in names:
        if (lane := lanes.get(lane_of(name))) is None:
            continue
        stamp, version = watcher.stamp(name), lane.done.get(name)
        if version is None:
            yield UnreadFile(lane, name, stamp[0])
        elif version[:2] != stamp or name in lane.begun or missing_since(version) is not None:
            yield UnreadFile(lane, name, stamp[0], content=version[-1])
