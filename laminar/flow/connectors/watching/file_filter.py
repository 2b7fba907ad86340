"""Which files of a watched folder are input, and when."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final

from laminar.errors import ConfigError
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.source_context import Outputs
from laminar.io.location import display_name, location
from laminar.io.read.sources import canonical_name, local_path
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings

_STORE_ENTRIES: Final = (
    *("committed", "failures", "log", "plan", "plan.next"),
    *("records", "sinks", "sources", "state"),
)
"""What a job keeps in its folder of the store. That folder may have input files too."""


@dataclass(frozen=True, slots=True)
class FileFilter:
    """See :func:`laminar.flow.folder`. Names are relative to the watched folder."""

    pattern: str | None = None
    min_age_s: float = 0.0
    excluded: tuple[str, ...] = ()
    """The folders that the job itself writes to, each with a trailing slash."""
    former_outputs: tuple[str, ...] = ()
    """The folders that only earlier runs wrote to."""

    def __post_init__(self) -> None:
        if self.pattern == "":
            raise ConfigError(f"pattern must be a text such as '*.csv', got {self.pattern!r}")
        if "/" in (self.pattern or ""):
            raise ConfigError(
                f"pattern matches the names of files in all subfolders, so {self.pattern!r} cannot "
                "contain a slash: pass the folder as the path"
            )
        age_s: object = self.min_age_s  # the check of arguments admits any kind of number
        if not (isinstance(age_s, int | float) and age_s >= 0):
            raise ConfigError(f"min_age_s must be a number of seconds, got {self.min_age_s!r}")

    def matches(self, file_name: str) -> bool:
        """Whether a name without folders matches the pattern."""
        return self.pattern is None or fnmatchcase(file_name, self.pattern)

    def is_too_young(self, modified_ns: int) -> bool:
        """Whether a file may still be growing."""
        return bool(self.min_age_s) and time.time() - modified_ns / 1e9 < self.min_age_s

    def excluding(self, root: str, outputs: Outputs, *, may_cycle: bool) -> FileFilter:
        """Without the outputs that the rows of the folder ``root`` reach, and the job's store.

        Records them in ``outputs.excluded``, so that they stay excluded when a sink is removed.
        Raises :class:`~laminar.errors.ConfigError` if the job could read its own rows, unless it
        ``may_cycle`` and something can end the cycle.
        """
        watched = _as_prefix(root)
        places = [_as_prefix(place) for place in outputs.places if _server(place) == _server(root)]
        for place in filter(watched.startswith, places):
            problem = f"{display_name(location(root))} is watched, but is the job's own output"
            # A job may add rows to its input if it reads only one partition, or filters them out.
            is_partition = "=" in watched.removeprefix(place)
            is_subfolder = watched != place and not is_partition
            if is_subfolder and place in map(_as_prefix, outputs.plain_folders):
                continue
            if not (is_partition or (watched == place and outputs.is_filtered)):
                raise ConfigError(f"{problem}, or inside it: write to another folder or table")
            is_plain = place in map(_as_prefix, outputs.plain_folders)  # no pattern hides a table
            if not may_cycle and (not is_plain or self.matches("000000-0-000000.parquet")):
                raise ConfigError(
                    f"{problem}, so the job may read the rows that it writes: write to another "
                    'folder or table, or pass on_repeat="read" to flow.folder to read them'
                )
        if outputs.store:
            places += [f"{_as_prefix(outputs.store)}{entry}/" for entry in _STORE_ENTRIES]
        inside = (place for place in places if place.startswith(watched) and place != watched)
        excluded = tuple(place.removeprefix(watched) for place in inside)
        recorded = {} if outputs.excluded is None else outputs.excluded
        key = display_name(location(known_name(root))).rstrip("/")
        former = tuple(folder for folder in recorded.get(key, ()) if folder not in excluded)
        if excluded:
            recorded[key] = sorted({*excluded, *former})
        return replace(self, excluded=excluded, former_outputs=former)


def _as_prefix(place: str) -> str:
    if place.startswith("iceberg:"):
        return f"{place}/"
    return f"{canonical_name(place).rstrip('/')}/"


def _server(place: str) -> str | None:
    """Two servers may have buckets of the same name."""
    scheme = place.partition("://")[0].lower() if local_path(place) is None else ""
    return aws_settings(place).get(ENDPOINT) if scheme.startswith("s3") else scheme


ALL_FILES: Final = FileFilter()
