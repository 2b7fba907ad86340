"""Recognises a file that was read, and then appears under another name.

Only a local rename is certain: it keeps the inode, the modification time and the content. Any other
file with the content of a departed one may be new data, so it is read, with a warning.
"""

from __future__ import annotations

import heapq
import json
import math
import os
import time
from collections import OrderedDict, deque
from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from laminar.errors import InputError, NotFoundError
from laminar.flow.connectors.source_context import SourceContext
from laminar.flow.connectors.watching.lanes import (
    REPLACED,
    Lane,
    Segments,
    inode_of,
    lane_of,
    missing_since,
    restored_lanes,
)
from laminar.flow.connectors.watching.move_hints import (
    DISTINCTIVE_BYTES_MIN,
    copy_hint,
    hints_left,
    hints_of_copy,
    hints_of_recoding,
    name_hint,
)
from laminar.flow.connectors.watching.watcher import CLOCK_SKEW_S_MAX, Watcher
from laminar.io.hive import keys_of
from laminar.state.snapshot import Json

RECENT_KEYS_MAX: Final = 200_000
"""Bounds what a running job keeps about files that depart. Each has a few keys."""
EQUAL_SIZES_MAX: Final = 256
COPIES_COMPARED_MAX: Final = 4
"""Of the files with the name and size of a departed one, only the newest are opened."""


class Origin(NamedTuple):
    """The earlier name of a file."""

    name: str
    is_certain: bool


class _Departed(NamedTuple):
    name: str
    version: Json = None
    """None if only another worker knows it."""


class Departures:
    """The files, of all workers, that are no longer where they were read. Methods block."""

    def __init__(
        self,
        watcher: Watcher,
        lanes: Mapping[str, Lane],
        context: SourceContext | None,
        segments: Segments | None,
    ) -> None:
        self._watcher, self._lanes = watcher, lanes
        self._context, self._segments = context, segments
        self._at_start: dict[Hashable, _Departed] | None = None
        self._recent: OrderedDict[Hashable, _Departed] = OrderedDict()
        self._latest: list[_Departed] = []
        """The files of this worker whose departure the last listing has shown."""
        self._hints: OrderedDict[Hashable, tuple[_Departed, float]] = OrderedDict()
        """See :mod:`.move_hints`. Each file has the time at which it was found missing."""
        self._by_size: OrderedDict[Hashable, deque[tuple[str, float]]] = OrderedDict()
        """The files of other workers, and when they departed. Only checkpoints have their hash."""
        self._former_names: dict[str, list[str]] = {}
        """See :class:`.Watcher`. Kept until the file is read, which ``min_age_s`` may delay."""
        self._checkpointed: dict[str, Lane | None] = {}
        """Lanes of other workers, as they were loaded since the last listing."""
        self._last_positions = cache(self._read_last_positions)

    def update(self) -> None:
        """Call after each listing, before its files are read."""
        latest = self._index_at_start() if self._at_start is None else list(self._watcher.departed)
        files = (_Departed(name, self._own_version(name)) for name in latest)
        self._latest = [file for file in files if file.version]
        self._checkpointed = {}
        self._last_positions.cache_clear()
        self._former_names = {
            name: former
            for name, former in (self._former_names | self._watcher.former_names).items()
            if lane_of(name) in self._lanes and name in self._watcher
        }
        for name, stamp in self._watcher.departed.items():
            self._index_recent(name, stamp)
        for known in (self._recent, self._hints, self._by_size):
            while len(known) > RECENT_KEYS_MAX:
                known.popitem(last=False)

    def _index_at_start(self) -> list[str]:
        """Index the read files that the first listing lacks; returns the newly missing ones."""
        departed = []
        for lane in (*self._lanes.values(), *self._restored_others()):
            for name, version in lane.done.items():
                if version and not self._watcher.is_unchanged(name, version):
                    departed.append(_Departed(name.removesuffix(REPLACED), version))
        # Inodes are reused, so the latest file must win.
        departed.sort(key=lambda file: (missing_since(file.version) or math.inf, file.version[1]))
        self._at_start = {}
        for file in departed:
            self._at_start |= dict.fromkeys(_content_keys(*file), file)
            self._leave_hints(file, file.version)
        return [file.name for file in departed if missing_since(file.version) is None]

    def _index_recent(self, name: str, stamp: Json) -> None:
        self._leave_hints(_Departed(name, self._own_version(name)), stamp)
        if (lane := self._lanes.get(lane_of(name))) is None:
            self._recent.update(dict.fromkeys(_listing_keys(name, stamp), _Departed(name)))
            equal = self._by_size.setdefault(stamp[0], deque(maxlen=EQUAL_SIZES_MAX))
            equal.append((name, time.time()))
        elif version := lane.done.get(name):
            file = _Departed(name, version)
            self._recent.update(dict.fromkeys(_content_keys(name, version), file))

    def _leave_hints(self, file: _Departed, stamp: Json) -> None:
        missing_s = missing_since(stamp) or time.time()
        self._hints.update(dict.fromkeys(hints_left(file.name, stamp), (file, missing_s)))

    def unnoticed_moves(self) -> Iterator[tuple[str, str]]:
        """The earlier and present names of read files whose move :meth:`origin_of` may not find."""
        yield from self._moves_to_other_workers()
        yield from self._moves_by_earlier_copies()

    def _moves_by_earlier_copies(self) -> Iterator[tuple[str, str]]:
        """A copy can be listed, and read, before its original is deleted."""
        gone = {copy_hint(*file): file for file in self._latest if file.name not in self._watcher}
        if not gone:
            return
        base_names = {os.path.basename(file.name) for file in gone.values()}
        alike: dict[Hashable, list[str]] = {}
        for name in self._watcher:
            if name.rpartition("/")[2] in base_names:
                alike.setdefault(copy_hint(name, self._watcher.stamp(name)), []).append(name)
        for hint, original in gone.items():
            names = alike.get(hint, [])
            for name in heapq.nlargest(COPIES_COMPARED_MAX, names, key=self._watcher.stamp):
                is_unread = lane_of(name) in self._lanes and not self._own_version(name)
                if not is_unread and self._is_copy(name, original.version, len(names)):
                    yield original.name, name
                    break

    def _is_copy(self, name: str, original: Json, files_alike: int) -> bool:
        is_distinctive = files_alike == 1 and original[0] >= DISTINCTIVE_BYTES_MIN
        if is_distinctive and not self._watcher.hashes_content:
            return True
        version = self._present_version(name)
        if not version or version[-1] != original[-1]:
            return False
        return not inode_of(version) or inode_of(version) != inode_of(original)  # else a rename

    def _moves_to_other_workers(self) -> Iterator[tuple[str, str]]:
        """The worker of the present name may have been too busy to list the earlier one."""
        for name, former_names in self._watcher.former_names.items():
            read = [earlier for earlier in former_names if self._own_version(earlier)]
            if lane_of(name) in self._lanes or not read:
                continue
            version = self._present_version(name)
            if not version:
                continue
            for earlier in read:
                if self._has_rows_of(name, version, self._own_version(earlier)):
                    yield earlier, name
                    break

    def _present_version(self, name: str) -> Json:
        try:
            identified = self._watcher.identified(name)
        except (OSError, InputError):  # moved again, or its own worker reports the error
            return None
        return identified and identified[1]

    def origin_of(self, name: str, version: Json) -> Origin | None:
        """Where an unread file was before, if it seems to have been moved."""
        former_names = self._former_names.pop(name, [])
        if not self._hints:  # every departed file leaves some
            return None
        same_file, same_content, same_inode = _content_keys(name, version)
        if inode_of(version) and (found := self._find(same_file)):
            return Origin(found.name, is_certain=True)
        if origin := self._origin_in_other_lanes(name, version, former_names):
            return origin
        if found := self._find(same_content):
            return Origin(found.name, is_certain=False)
        found = self._find(same_inode) if inode_of(version) else None
        if found and self._has_rows_of(name, version, found.version):
            return Origin(found.name, is_certain=False)
        earlier = self._hinted_origin(name, version) or self._origin_by_size(version)
        return Origin(earlier, is_certain=False) if earlier else None

    def _hinted_origin(self, name: str, version: Json) -> str | None:
        hints = list(hints_of_recoding(name, version))
        if not self._watcher.hashes_content:
            hints += hints_of_copy(name, version)
        for file, missing_s in filter(None, map(self._hints.get, hints)):
            if _may_be_copy(version, missing_s):
                return file.name
        # A file that grows by being replaced gets another inode.
        if self._watcher.hashes_content and (namesake := self._hints.get(name_hint(name))):
            file, _ = namesake
            versions = [file.version] if file.version else self._checkpointed_versions(file.name)
            if any(self._has_rows_of(name, version, read) for read in versions):
                return file.name
        return None

    def _origin_by_size(self, version: Json) -> str | None:
        for earlier, missing_s in self._by_size.get(version[0], ()):
            if not _may_be_copy(version, missing_s):
                continue
            contents = [read[-1] for read in self._checkpointed_versions(earlier)]
            if version[-1] in contents or (not contents and version[0] >= DISTINCTIVE_BYTES_MIN):
                return earlier
        return None

    def _origin_in_other_lanes(
        self, name: str, version: Json, former_names: list[str]
    ) -> Origin | None:
        """Reads the last checkpoint, but only if the listings suggest a move."""
        alike = [file.name for file in map(self._find, _listing_keys(name, version)) if file]
        same_file, inode = _content_keys(name, version)[0], inode_of(version)
        for earlier in (*former_names, *alike):
            if lane_of(earlier) in self._lanes:
                continue
            versions = self._checkpointed_versions(earlier)
            if inode and any(_content_keys(earlier, read)[0] == same_file for read in versions):
                return Origin(earlier, is_certain=True)
            if any(self._has_rows_of(name, version, read) for read in versions):
                return Origin(earlier, is_certain=False)
            # The other worker may have read it since the last checkpoint.
            if earlier in former_names:
                is_unknown = inode not in map(inode_of, versions)
            else:
                is_unknown = not (versions or earlier in self._watcher)
            if is_unknown:
                return Origin(earlier, is_certain=False)
        return None

    def _has_rows_of(self, name: str, version: Json, read: Json) -> bool:
        """Whether a file has, or starts with, the content of the version ``read``."""
        if read[-1] == version[-1]:
            return True
        return 0 < read[0] < version[0] and self._watcher.has_grown_from(name, read)

    def _own_version(self, name: str) -> Json:
        """The version of a file that this worker has read, unless the file was empty."""
        lane = self._lanes.get(lane_of(name))
        version = lane.done.get(name) if lane else None
        return version if version and version[0] else None

    def _find(self, key: Hashable) -> _Departed | None:
        return self._recent.get(key) or (self._at_start or {}).get(key)

    def _restored_others(self) -> list[Lane]:
        restored = self._context.restored if self._context else {}
        positions = {
            split: next(lane_positions(entry), None)
            for split, entry in restored.items()
            if split.isdigit() and split not in self._lanes
        }
        with suppress(NotFoundError):  # a user's source may have splits of another folder
            return list(restored_lanes(positions, self._segments).values())
        return []

    def _checkpointed_versions(self, name: str) -> list[Json]:
        split = lane_of(name)
        if split not in self._checkpointed:
            self._checkpointed[split] = self._checkpointed_lane(split)
        lane = self._checkpointed[split]
        return [*filter(None, map(lane.done.get, (name, name + REPLACED)))] if lane else []

    def _read_last_positions(self) -> list[Json]:
        retained = self._context.retained_positions() if self._context else None
        return list(lane_positions(json.loads(retained[-1]))) if retained else []

    def _checkpointed_lane(self, split: str) -> Lane | None:
        for position in self._last_positions():
            stored = (segment.partition("-")[0] for segment in position.get("segments", ()))
            if split in (*map(lane_of, position["done"]), *stored):
                with suppress(NotFoundError):  # its worker has replaced a segment meanwhile
                    return Lane(split, position, self._segments)
        return None


def lane_positions(positions: Json) -> Iterator[Json]:
    """The positions of lanes, however a user's source has nested them."""
    if isinstance(positions, Mapping) and isinstance(positions.get("done"), Mapping):
        yield positions
    elif isinstance(positions, Mapping | list):
        nested = positions.values() if isinstance(positions, Mapping) else positions
        for value in nested:
            yield from lane_positions(value)


def _may_be_copy(version: Json, missing_s: float) -> bool:
    """A copy is written before its original is found missing."""
    return bool(version[1] / 1e9 <= missing_s + CLOCK_SKEW_S_MAX)


def _content_keys(name: str, version: Json) -> tuple[Hashable, Hashable, Hashable]:
    """Identify a file's rows, which include its partition values; its content; and its inode."""
    return (
        (*version[:2], inode_of(version), version[-1], keys_of(name)),
        version[-1],
        inode_of(version),
    )


def _listing_keys(name: str, stamp: Json) -> tuple[Hashable, Hashable]:
    """A move keeps the size, and usually the modification time or the last part of the name."""
    return (stamp[0], stamp[1]), (stamp[0], os.path.basename(name))
