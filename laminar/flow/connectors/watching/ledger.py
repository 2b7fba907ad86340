"""What all workers have read of a watched folder, as far as one worker can know.

A worker knows its own lanes, and the others as of the last checkpoint. In a scheduled run that is
enough, because all workers share one listing. In a continuous job, another worker may have read
more of a file just before the file was renamed. So each worker puts the clock of its latest listing
into its position.

Invariant: once a checkpoint has a worker's listing, it has all that this worker will ever read of
the files that had left their names by then.
"""

from __future__ import annotations

import json
import time
from collections.abc import Hashable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import filterfalse
from typing import Final, NamedTuple

from laminar.errors import NotFoundError
from laminar.flow.connectors.piece_reader import LANES
from laminar.flow.connectors.source_context import SourceContext
from laminar.flow.connectors.watching.lanes import (
    REPLACED,
    Lane,
    Segments,
    inode_of,
    lane_of,
    restored_lanes,
)
from laminar.flow.connectors.watching.names import is_compressed, namesake
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.state.snapshot import Json

NAMES_PER_KEY_MAX: Final = 16
"""File systems reuse inodes, so only the latest names are kept."""
UNCOMPRESSED: Final = "uncompressed"
"""The key of files that may return compressed, and with more rows: nothing else selects those."""
REFRESH_INTERVAL_S: Final = 1.0


class Record(NamedTuple):
    """One version of a file that was read; see :attr:`.Lane.done`."""

    name: str
    version: Json
    is_latest: bool
    """Whether no other content has been read under the name since."""


class Departure(NamedTuple):
    """A file that has left its name, as it was listed before, and the clock when it was gone."""

    trace: int
    modified_ns: int
    clock_ns: int


class Ledger:
    """The records of all lanes, by name and by what a moved file keeps. Methods block."""

    def __init__(
        self,
        watcher: Watcher,
        lanes: Mapping[str, Lane],
        context: SourceContext | None,
        segments: Segments | None,
        *,
        is_continuous: bool,
    ) -> None:
        self._watcher, self._lanes = watcher, lanes
        self._context, self._segments = context, segments
        self.is_continuous = is_continuous
        self.is_shared = is_continuous and context is not None and len(lanes) < LANES
        """Whether other workers list the folder on their own."""
        self._others = self._restored_others() if lanes else {}
        self._listed_ns: dict[str, int] = {}
        """By lane, the clock of its worker's listing in the last checkpoint."""
        self._departed: dict[Hashable, list[str]] | None = None
        """By what a moved file may keep, the names whose files have changed or left."""
        self.unsettled: dict[str, Departure] = {}
        """The files that have left since the checkpointed listing of their lane."""
        self.forgotten_ns = 0
        """The latest modification time of any file that a lane has forgotten."""
        self._refresh_at = 0.0
        self._namesakes: dict[Hashable, list[str]] | None = None

    def records(self, name: str) -> list[Record]:
        """The versions with content that were read or begun under a name, newest first."""
        split = lane_of(name)
        if (lane := self._lanes.get(split) or self._others.get(split)) is None:
            return []
        begun = lane.begun.get(name, {}).get("version")
        versions = [version for version in (begun, *lane.versions(name)) if version and version[0]]
        return [Record(name, version, age == 0) for age, version in enumerate(versions)]

    def departed(self, key: Hashable) -> list[Record]:
        """The records with this inode, content hash or namesake, of files that have left."""
        names = (self._departed or {}).get(key, ())
        records = (record for name in names for record in self.records(name))
        return [record for record in records if key in _keys(record.name, record.version)]

    def namesakes(self, name: str) -> list[str]:
        """The listed uncompressed files that have the name and partition of ``name``."""
        if self._namesakes is None:
            self._namesakes = {}
            for listed in filterfalse(is_compressed, self._watcher):
                self._namesakes.setdefault(namesake(listed), []).append(listed)
        return self._namesakes.get(namesake(name), [])

    def begun_without_version(self) -> list[tuple[str, Json]]:
        """The entries of ``Lane.begun`` that releases up to 0.7 have left at the start."""
        restored = lane_positions(self._context.restored if self._context else {})
        entries = (entry for position in restored for entry in position.get("begun", {}).items())
        return [(name, begun) for name, begun in entries if "version" not in begun]

    def has_departed(self, record: Record) -> bool:
        """Whether the last listing lacks the file of ``record``, as it was read."""
        return not self._watcher.is_unchanged(record.name, record.version)

    def is_settled(self, name: str, clock_ns: int) -> bool:
        """Whether :meth:`records` has all that was read of a file that left by ``clock_ns``."""
        return self._has_listed(lane_of(name), clock_ns)

    def are_all_settled(self, clock_ns: int) -> bool:
        """Like :meth:`is_settled`, for any name."""
        return all(self._has_listed(str(split), clock_ns) for split in range(LANES))

    def update(self, changed: Iterable[str], *, needs_checkpoint: bool) -> None:
        """Call after each listing, before its files are read."""
        self._namesakes = None
        if self._departed is not None:  # a file may have been replaced by one with its inode
            records = (record for name in changed for record in self.records(name))
            self._index_departed((record.name, record.version) for record in records)
        else:
            self._departed = {}
            lanes = (*self._lanes.values(), *self._others.values())
            self.forgotten_ns = max(lane.forgotten_ns for lane in lanes)
            self._index_departed(entry for lane in lanes for entry in lane.done.items())
            self._index_departed(entry for lane in lanes for entry in lane.begun_versions())
        for name, listed in self._watcher.departed.items():
            for record in self.records(name):
                self._index(name, record.version)
            self.unsettled[name] = Departure(*listed, self._watcher.clock_ns)
        is_needed = self.is_shared and (needs_checkpoint or self.unsettled)
        if is_needed and time.monotonic() >= self._refresh_at:
            self._refresh()
            self._refresh_at = time.monotonic() + REFRESH_INTERVAL_S
        self.unsettled = {
            name: departure
            for name, departure in self.unsettled.items()
            if not self.is_settled(name, departure.clock_ns)
        }

    def rebuild(self) -> None:
        """Let the next :meth:`update` drop the names that the lanes have forgotten."""
        self._departed = None

    def _has_listed(self, split: str, clock_ns: int) -> bool:
        if split in self._lanes or not self.is_shared:
            return True
        # The clock of a bucket goes back if its newest object is deleted.
        return self._listed_ns.get(split, 0) >= min(clock_ns, self._watcher.clock_ns)

    def _index_departed(self, entries: Iterable[tuple[str, Json]]) -> None:
        is_unchanged = self._watcher.is_unchanged
        departed = [(name, read) for name, read in entries if read and not is_unchanged(name, read)]
        for name, version in sorted(departed, key=lambda entry: entry[1][1]):
            self._index(name.rstrip(REPLACED), version)

    def _index(self, name: str, version: Json) -> None:
        if self._departed is None:
            return
        for key in _keys(name, version):
            others = [other for other in self._departed.get(key, ()) if other != name]
            self._departed[key] = [*others, name][-NAMES_PER_KEY_MAX:]

    def _restored_others(self) -> dict[str, Lane]:
        restored = self._context.restored if self._context else {}
        positions = {
            split: next(lane_positions(entry), None)
            for split, entry in restored.items()
            if split.isdigit() and split not in self._lanes
        }
        with suppress(NotFoundError):  # a user's source may have splits of another folder
            return restored_lanes(positions, self._segments)
        return {}

    def _refresh(self) -> None:
        """Load the lanes of the other workers from the last checkpoint."""
        retained = self._context.retained_positions() if self._context else None
        if not retained:
            return
        entries = json.loads(retained[-1])
        positions = list(lane_positions(entries))
        if not positions and any(isinstance(it, Mapping) and it.get("at") for it in entries):
            self.is_shared = False  # a user's source has encoded them, so waiting is of no use
        try:
            for position in positions:
                self._load(position)
        except NotFoundError:  # a later checkpoint has replaced a segment meanwhile
            return
        for clock_ns, splits in (position.get("listed", (0, ())) for position in positions):
            for split in map(str, splits):
                self._listed_ns[split] = max(clock_ns, self._listed_ns.get(split, 0))

    def _load(self, position: Json) -> None:
        split = _split_of(position)
        if split is None or split in self._lanes:
            return
        before = self._others.get(split)
        if before is not None and before.position == position:
            return
        lane = self._others[split] = Lane(split, position, self._segments, before)
        known = set(map(id, before.done.maps)) if before else set()
        for entries in lane.done.maps:
            if id(entries) not in known:
                self._index_departed(entries.items())
        self._index_departed(lane.begun_versions())


def lane_positions(positions: Json) -> Iterator[Json]:
    """The positions of lanes, however a user's source has nested them."""
    if isinstance(positions, Mapping) and isinstance(positions.get("done"), Mapping):
        yield positions
    elif isinstance(positions, Mapping | list):
        nested = positions.values() if isinstance(positions, Mapping) else positions
        for value in nested:
            yield from lane_positions(value)


def _split_of(position: Json) -> str | None:
    """None for a lane that has read no file."""
    for name in (*position["done"], *position.get("begun", ())):
        return lane_of(name)
    return next((segment.partition("-")[0] for segment in position.get("segments", ())), None)


def _keys(name: str, version: Json) -> list[Hashable]:
    keys = (version[-1], inode_of(version), None if is_compressed(name) else UNCOMPRESSED)
    return [*filter(None, keys), namesake(name)]
