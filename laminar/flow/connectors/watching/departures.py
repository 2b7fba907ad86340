"""Recognises a file that was read, and then appears under another name.

Only a local rename is certain: it keeps the inode, the modification time and the content. Any other
file with the content of a departed one may be new data, so it is read, with a warning.
"""

from __future__ import annotations

import json
import math
import os
from collections import OrderedDict
from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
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
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.hive import keys_of
from laminar.io.read.sources import COMPRESSED
from laminar.state.snapshot import Json

RECENT_KEYS_MAX: Final = 200_000
"""Bounds what a running job keeps about files that depart. Each has up to six keys."""
DISTINCTIVE_BYTES_MIN: Final = 1024
"""Smaller files have equal sizes too often for that to suggest a move."""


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
        self._by_size: dict[int, str] = {}
        """Likewise, the files of all workers. Among older ones, sizes would match by chance."""
        self._former_names: dict[str, list[str]] = {}
        """See :class:`.Watcher`. Kept until the file is read, which ``min_age_s`` may delay."""
        self._checkpointed: dict[str, Lane | None] = {}
        """Lanes of other workers, as they were loaded since the last listing."""

    def update(self) -> None:
        """Call after each listing, before its files are read."""
        latest = self._watcher.departed
        if self._at_start is None:
            departed = [
                _Departed(name.removesuffix(REPLACED), version)
                for lane in (*self._lanes.values(), *self._restored_others())
                for name, version in lane.done.items()
                if version and not self._watcher.is_unchanged(name, version)
            ]
            # Inodes are reused, so the latest file must win.
            departed.sort(
                key=lambda file: (missing_since(file.version) or math.inf, file.version[1])
            )
            self._at_start = {key: file for file in departed for key in _content_keys(*file)}
            self._at_start |= {key: file for file in departed for key in _hints_left(*file)}
            latest = dict(file for file in departed if missing_since(file.version) is None)
        self._by_size = {stamp[0]: name for name, stamp in latest.items()}
        self._latest = [
            _Departed(name, version) for name in latest if (version := self._own_version(name))
        ]
        self._checkpointed = {}
        self._former_names = {
            name: former
            for name, former in (self._former_names | self._watcher.former_names).items()
            if lane_of(name) in self._lanes and name in self._watcher
        }
        for name, stamp in self._watcher.departed.items():
            self._recent.update(dict.fromkeys(_hints_left(name, stamp), _Departed(name)))
            if (lane := self._lanes.get(lane_of(name))) is None:
                self._recent.update(dict.fromkeys(_listing_keys(name, stamp), _Departed(name)))
            elif version := lane.done.get(name):
                self._recent.update(
                    dict.fromkeys(_content_keys(name, version), _Departed(name, version))
                )
        while len(self._recent) > RECENT_KEYS_MAX:
            self._recent.popitem(last=False)

    def unnoticed_moves(self) -> Iterator[tuple[str, str]]:
        """The earlier and present names of read files whose move :meth:`origin_of` may not find."""
        yield from self._moves_to_other_workers()
        yield from self._moves_by_earlier_copies()

    def _moves_by_earlier_copies(self) -> Iterator[tuple[str, str]]:
        """A copy can be listed, and read, before its original is deleted."""
        gone = {_copy_key(*file): file for file in self._latest if file.name not in self._watcher}
        base_names = {os.path.basename(file.name) for file in gone.values()}
        for name in self._watcher if gone else ():
            if name.rpartition("/")[2] not in base_names:
                continue
            original = gone.get(_copy_key(name, self._watcher.stamp(name)))
            is_unread = lane_of(name) in self._lanes and not self._own_version(name)
            if original is None or is_unread:
                continue
            if not inode_of(original.version) or self._is_local_copy(name, original.version):
                yield original.name, name

    def _is_local_copy(self, name: str, original: Json) -> bool:
        version = self._present_version(name)
        return bool(version) and version[-1] == original[-1] and version[2] != original[2]

    def _moves_to_other_workers(self) -> Iterator[tuple[str, str]]:
        """The worker of the present name may have been too busy to list the earlier one."""
        for name, former_names in self._watcher.former_names.items():
            read = [earlier for earlier in former_names if self._own_version(earlier)]
            if lane_of(name) in self._lanes or not read:
                continue
            version = self._present_version(name)
            for earlier in read if version else ():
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
        if not (self._at_start or self._recent):
            return None
        same_file, same_content, same_inode = _content_keys(name, version)
        if inode_of(version) and (found := self._find(same_file)):
            return Origin(found.name, is_certain=True)
        if origin := self._origin_in_other_lanes(name, version, former_names):
            return origin
        if found := self._find(same_content):
            return Origin(found.name, is_certain=False)
        for hint in _hints_sought(name, version):
            if found := self._find(hint):
                return Origin(found.name, is_certain=False)
        is_distinctive = not inode_of(version) and version[0] >= DISTINCTIVE_BYTES_MIN
        if is_distinctive and (earlier := self._by_size.get(version[0])):
            return Origin(earlier, is_certain=False)
        found = self._find(same_inode) if inode_of(version) else None
        if found and self._has_rows_of(name, version, found.version):
            return Origin(found.name, is_certain=False)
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

    def _checkpointed_lane(self, split: str) -> Lane | None:
        retained = self._context.retained_positions() if self._context else None
        for position in lane_positions(json.loads(retained[-1]) if retained else None):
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
        for value in positions.values() if isinstance(positions, Mapping) else positions:
            yield from lane_positions(value)


def _content_keys(name: str, version: Json) -> tuple[Hashable, Hashable, Hashable]:
    """Identify a file's rows, which include its partition values; its content; and its inode."""
    return (
        (*version[:2], inode_of(version), version[-1], keys_of(name)),
        version[-1],
        inode_of(version),
    )


def _copy_key(name: str, stamp: Json) -> Hashable:
    """What a copy with the same rows has in another folder."""
    return stamp[0], os.path.basename(name), keys_of(name)


def _hints_left(name: str, stamp: Json) -> Iterator[Hashable]:
    """What may remain of a file whose content can no longer be compared."""
    yield _copy_key(name, stamp)
    if os.path.splitext(name)[1].lower() not in COMPRESSED:
        yield "name", os.path.basename(name), keys_of(name)
        yield "time", stamp[1] // 10**9


def _hints_sought(name: str, version: Json) -> Iterator[Hashable]:
    """The results of :func:`_hints_left` that would make a new file a suspected move."""
    if not inode_of(version):  # in a bucket, a copy may get another entity tag
        yield _copy_key(name, version)
    uncompressed, suffix = os.path.splitext(name)
    if suffix.lower() in COMPRESSED:
        yield "name", os.path.basename(uncompressed), keys_of(name)
        yield "time", version[1] // 10**9  # gzip keeps it


def _listing_keys(name: str, stamp: Json) -> tuple[Hashable, Hashable]:
    """A move keeps the size, and usually the modification time or the last part of the name."""
    return (stamp[0], stamp[1]), (stamp[0], os.path.basename(name))
