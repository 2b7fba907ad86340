"""Migrates the positions that earlier releases have stored for a watched folder. Pure."""

from __future__ import annotations

from collections.abc import Container, Mapping

from laminar.io.read.plan import without_inode
from laminar.state.snapshot import Json


def migrated_position(position: Json) -> Json:
    """Up to release 0.3, a split had begun at most one file, which its position described."""
    if "file" not in position:
        return position
    begun = {**position, "of": without_inode(position["of"])}
    del begun["done"]
    return {**position, "begun": {position["file"]: begun}}


class MigratedCursors:
    """The table cursors of release 0.4, by split, which name the last ``file`` that was read.

    That release read in the order of the log. This object is true until :meth:`has_read` has been
    given all of those files, in that order.
    """

    def __init__(self, cursors: Mapping[str, Json]) -> None:
        self._last_files = {lane: it["file"] for lane, it in cursors.items() if it.get("file")}

    def __bool__(self) -> bool:
        return bool(self._last_files)

    def are_within(self, names: Container[str]) -> bool:
        """Whether the files that the cursors name are all among ``names``."""
        return all(name in names for name in self._last_files.values())

    def has_read(self, lane: str, name: str) -> bool:
        """Whether the split ``lane`` has read ``name``, which is its next file in the log."""
        last = self._last_files.get(lane)
        if last == name:
            del self._last_files[lane]
        return last is not None
