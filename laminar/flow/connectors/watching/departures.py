"""Recognises a file that was read, and then appears under another name.

Invariant: a file is reported only if it has, or starts with, the content of one that was read.
Names, sizes and inodes only select the files to compare.

Only a local rename is certain: it keeps the inode, the modification time and the content. Any other
file with the content of a departed one may be new data, so it is read, with a warning.
"""

from __future__ import annotations

import heapq
import json
import math
import os
from collections import OrderedDict, deque
from collections.abc import Hashable, Iterable, Iterator, Mapping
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
from laminar.flow.connectors.watching.watcher import Watcher, is_compressed
from laminar.io.hive import keys_of
from laminar.state.snapshot import Json

RECENT_KEYS_MAX: Final = 200_000
"""Bounds what a running job keeps about files that depart. Each has a few keys."""
ALIKE_FILES_MAX: Final = 256
COPIES_COMPARED_MAX: Final = 4
"""Of the files with the name and size of a departed one, only the newest are opened."""


class Origin(NamedTuple):
    """The earlier name of a file."""

    name: str
    is_certain: bool


class _Departed(NamedTuple):
    name: str
    version: Json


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
        self._of_others: OrderedDict[Hashable, deque[str]] = OrderedDict()
        """The files of other workers, by size and by name. Only checkpoints have their hash."""
        self._uncompressed: OrderedDict[Hashable, None] = OrderedDict()
        """What departed files would keep if they were compressed; see :func:`_stem_keys`."""
        self._former_names: dict[str, list[str]] = {}
        """See :class:`.Watcher`. Kept until the file is read, which ``min_age_s`` may delay."""
        self._checkpointed: dict[str, Lane | None] = {}
        """Lanes of other workers, as they were loaded since the last listing."""
        self._last_positions = cache(self._read_last_positions)
        self._begun_at_start = _begun(lane_positions(context.restored if context else {}))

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
        for known in (self._recent, self._of_others, self._uncompressed):
            while len(known) > RECENT_KEYS_MAX:
                known.popitem(last=False)

    def _index_at_start(self) -> list[str]:
        """Index the read files that the first listing lacks; returns the newly missing ones."""
        departed = []
        for lane in (*self._lanes.values(), *self._restored_others()):
            for name, version in lane.done.items():
                if version and not self._watcher.is_unchanged(name, version):
                    departed.append(_Departed(name.rstrip(REPLACED), version))
        # Inodes are reused, so the latest file must win.
        departed.sort(key=lambda file: (missing_since(file.version) or math.inf, file.version[1]))
        self._at_start = {}
        for file in departed:
            self._at_start |= dict.fromkeys(_keys(*file), file)
            self._remember_if_uncompressed(*file)
        return [file.name for file in departed if missing_since(file.version) is None]

    def _index_recent(self, name: str, stamp: Json) -> None:
        self._remember_if_uncompressed(name, stamp)
        if lane_of(name) not in self._lanes:
            for key in (stamp[0], _namesake(name)):
                self._of_others.setdefault(key, deque(maxlen=ALIKE_FILES_MAX)).append(name)
        elif version := self._own_version(name):
            self._recent.update(dict.fromkeys(_keys(name, version), _Departed(name, version)))

    def _remember_if_uncompressed(self, name: str, stamp: Json) -> None:
        if not is_compressed(name):
            self._uncompressed.update(dict.fromkeys(_stem_keys(name, stamp)))

    def unnoticed_moves(self) -> Iterator[tuple[str, str]]:
        """The earlier and present names of read files whose move :meth:`origin_of` may not find."""
        yield from self._moves_to_other_workers()
        yield from self._moves_by_earlier_copies()

    def _moves_by_earlier_copies(self) -> Iterator[tuple[str, str]]:
        """A copy can be listed, and read, before its original is deleted."""
        gone = [file for file in self._latest if file.name not in self._watcher]
        if not gone:
            return
        base_names = {os.path.basename(file.name) for file in gone}
        alike: dict[Hashable, list[str]] = {}
        for name in self._watcher:
            if name.rpartition("/")[2] in base_names:
                alike.setdefault((_namesake(name), self._watcher.stamp(name)[0]), []).append(name)
        present_version = cache(self._present_version)
        for original in gone:
            names = alike.get((_namesake(original.name), original.version[0]), [])
            for name in heapq.nlargest(COPIES_COMPARED_MAX, names, key=self._watcher.stamp):
                is_unread = lane_of(name) in self._lanes and not self._own_version(name)
                if not is_unread and _is_copy(present_version(name), original.version):
                    yield original.name, name
                    break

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
        """Where the content of an unread file was read before, if it has departed from there."""
        candidates = list(self._candidates(name, version, self._former_names.pop(name, [])))
        for file in candidates:
            if inode_of(version) and _identity(*file) == _identity(name, version):
                return Origin(file.name, is_certain=True)
        for file in candidates:
            if self._has_rows_of(name, version, file.version):
                return Origin(file.name, is_certain=False)
        may_be_compressed = any(key in self._uncompressed for key in _stem_keys(name, version))
        if may_be_compressed and (plain := self._watcher.decompressed_version(name)):
            for file in self._candidates(name, plain, []):
                if file.version[-1] == plain[-1]:
                    return Origin(file.name, is_certain=False)
        return None

    def _candidates(self, name: str, version: Json, former_names: list[str]) -> Iterator[_Departed]:
        """Reads the last checkpoint, but only if the listings suggest a move."""
        yield from filter(None, map(self._find, _keys(name, version)))
        alike = (*self._of_others.get(version[0], ()), *self._of_others.get(_namesake(name), ()))
        for earlier in dict.fromkeys((*former_names, *alike)):
            if lane_of(earlier) not in self._lanes:
                yield from (
                    _Departed(earlier, read) for read in self._checkpointed_versions(earlier)
                )

    def partly_read(self, name: str) -> list[tuple[str, Json]]:
        """The entries of ``Lane.begun``, of any worker, that an unread file may belong to."""
        if name not in self._former_names:
            return self._begun_at_start
        return self._begun_at_start + _begun(self._last_positions())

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
        return lane.versions(name) if lane else []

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


def _begun(positions: Iterable[Json]) -> list[tuple[str, Json]]:
    return [entry for position in positions for entry in position.get("begun", {}).items()]


def _is_copy(version: Json, original: Json) -> bool:
    if not version or version[-1] != original[-1]:
        return False
    return not inode_of(version) or inode_of(version) != inode_of(original)  # else a rename


def _keys(name: str, version: Json) -> list[Hashable]:
    """What a file may keep when it is renamed, copied, appended to, or rewritten with more rows."""
    inodes = [inode_of(version)] if inode_of(version) else []
    return [_identity(name, version), version[-1], *inodes, _namesake(name)]


def _identity(name: str, version: Json) -> Hashable:
    """Identifies a file and its rows, which include its partition values."""
    return (*version[:2], inode_of(version), version[-1], keys_of(name))


def _stem_keys(name: str, stamp: Json) -> tuple[Hashable, Hashable]:
    """Tools that compress a file keep its time, or its name before their extension."""
    return stamp[1] // 10**9, _namesake(os.path.splitext(name)[0] if is_compressed(name) else name)


def _namesake(name: str) -> Hashable:
    return os.path.basename(name), keys_of(name)
