"""The hidden folders of the runs into a local output, and the repair after a killed commit.

A run has up to three folders, which differ in their *role*:

- ``staging`` has the new files. Until the commit, their names end in ``.staged``.
- ``old`` has the replaced files, during the commit. Just before an exchange, it has the new ones.
- ``commit`` has unreadable marker files, during the commit.

Invariant: a hidden folder has data files under their final names only while a marker exists. The
globs of DuckDB and polars enter hidden folders, so they fail instead of counting rows twice.

The caller holds the lock of the output. All functions raise ``OSError``.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from laminar.errors import OutputError
from laminar.io.commit import outputs
from laminar.io.commit.file_operations import rename
from laminar.io.naming import MANIFEST, STAGED, hidden_name, hidden_pid, partition_of
from laminar.support.access import is_planted
from laminar.support.durable import sync_folder

_log = logging.getLogger(__name__)

SUPERSEDED: Final = ".laminar-superseded"
"""An empty file in a staging folder: another run has succeeded since, so no run may resume it."""


@dataclass(frozen=True, slots=True)
class HiddenFolders:
    """The hidden folders beside ``out``, or inside it if it cannot be renamed."""

    out: Path
    is_inside: bool = False

    @property
    def parent(self) -> Path:
        """The folder that contains the hidden folders."""
        return self.out if self.is_inside else self.out.parent

    def own(self, role: str, run_id: str) -> Path:
        """The folder of a run of this process."""
        return self.parent / hidden_name(self._stem, role, os.getpid(), run_id)

    def staging_runs(self) -> set[str]:
        """The ids of the runs that have a staging folder. No other run can commit."""
        return {path.name.rpartition("-")[2] for path in self._with_role("staging")}

    def resumable(self, *, resume: bool) -> Path | None:
        """The newest staging folder of an ended run that has a manifest, if any."""
        found = []
        for path in self._abandoned("staging", trusts_lock=resume):
            if os.access(path / MANIFEST, os.R_OK) and not (path / SUPERSEDED).exists():
                found.append(path)
        return max(found, key=lambda path: (path / MANIFEST).stat().st_mtime_ns, default=None)

    def remove_abandoned(self, *, resume: bool) -> None:
        """Remove the staging folders of ended runs."""
        for path in self._abandoned("staging", trusts_lock=resume):
            shutil.rmtree(path, ignore_errors=True)

    def supersede(self) -> None:
        """Keep later runs from resuming the present staging folders. Their runs may continue."""
        for path in self._with_role("staging"):
            # The run has just ended, or belongs to a user whose work this one cannot change.
            with suppress(FileNotFoundError, PermissionError):
                (path / SUPERSEDED).touch()

    def recover(self, *, overwrites: bool) -> None:
        """Undo or finish the commits of killed runs.

        Raises :class:`~laminar.errors.OutputError` if two folders may be the output, unless this
        run ``overwrites`` it anyway.
        """
        if not self.is_inside:
            self._restore_output(overwrites=overwrites)
        for commit in self._abandoned("commit", trusts_lock=True):
            staging, old = self._sibling(commit, "staging"), self._sibling(commit, "old")
            fenced = commit / "staging"
            if staging.exists():
                # If the run is alive on a machine that does not share locks, it now fails.
                rename(staging, fenced)
            is_unfinished = self.out.exists() and outputs.is_unfinished(self.out)
            retired = commit / "old"
            if old.exists() and not is_unfinished:
                rename(old, retired)  # likewise, if it is about to exchange that folder
            if retired.exists():
                has_moved = self.is_inside or not fenced.exists()
                self._retire(retired, old, is_replaced=has_moved and self._has_files())
            if fenced.exists():
                hide_files(fenced)
                rename(fenced, staging.with_name(f"{staging.name}0"))
            if not is_unfinished:
                shutil.rmtree(commit)

    def _restore_output(self, *, overwrites: bool) -> None:
        """Bring back an output that a killed run had moved aside, but not replaced yet."""
        for old in self._with_role("old"):
            if not self._sibling(old, "staging").exists():
                continue
            if not self._has_files():
                _remove_empty_folders(self.out)
                rename(old, self.out)
            elif not overwrites:
                raise OutputError(
                    f"a killed run has left the files of {self.out} in {old}, and {self.out} has "
                    "been written since: move the files that you need back, and delete that folder"
                )

    def _has_files(self) -> bool:
        return self.out.exists() and any(outputs.files_in(self.out))

    def _retire(self, retired: Path, old: Path, *, is_replaced: bool) -> None:
        """Delete an old output. If it may be the only copy, only hide it from readers."""
        if is_replaced:
            with suppress(OSError):  # reported below
                outputs.delete_output(retired)
                return
        hide_files(retired)
        kept = old.with_name(f"{old.name}0")
        rename(retired, kept)
        _log.warning(
            "a killed run has left earlier files of %s in %s: delete that folder if you do not "
            "need them",
            self.out,
            kept,
        )

    @property
    def _stem(self) -> str | None:
        return None if self.is_inside else self.out.name

    def _with_role(self, role: str) -> Iterator[Path]:
        for name in os.listdir(self.parent):
            path = self.parent / name
            if hidden_pid(name, self._stem, role) is not None and not is_planted(path):
                yield path

    def _abandoned(self, role: str, *, trusts_lock: bool) -> Iterator[Path]:
        for path in self._with_role(role):
            if outputs.is_abandoned(path, trusts_lock=trusts_lock):
                yield path

    def _sibling(self, path: Path, role: str) -> Path:
        """Another folder of the run that ``path`` belongs to."""
        _, pid, run_id = path.name.rsplit("-", 2)
        return self.parent / hidden_name(self._stem, role, int(pid), run_id)


def hide_files(folder: Path) -> None:
    """Give all data files in ``folder`` the suffix of staged files."""
    for name in list(outputs.files_in(folder)):
        if partition_of(name) is not None:
            rename(folder / name, folder / f"{name}{STAGED}")


def adopt_files(staging: Path) -> None:
    """Prepare the staging folder of an earlier run, of any release, and delete its scratch."""
    hide_files(staging)
    for name in list(outputs.files_in(staging)):
        if name != MANIFEST and not name.endswith(STAGED):
            (staging / name).unlink(missing_ok=True)
    _remove_empty_folders(staging)


def _remove_empty_folders(root: Path) -> None:
    for folder, _, _ in os.walk(root, topdown=False):
        if not os.listdir(folder):
            os.rmdir(folder)


def reveal_files(staging: Path, names: Collection[str], target: Path) -> None:
    """Move staged files to their final names in ``target``, durably."""
    subfolders = {parent for name in names for parent in Path(name).parents[:-1]}
    for subfolder in sorted(subfolders):
        (target / subfolder).mkdir(exist_ok=True)
    for name in names:
        rename(staging / f"{name}{STAGED}", target / name)
    for subfolder in subfolders:
        sync_folder(target / subfolder)
