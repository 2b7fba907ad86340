"""The ways in which a staging folder takes the place of an output.

Invariant: if the file system can exchange folders, the output and the files that it keeps exist at
every moment. The replaced files end up in the folder ``old``. After an ``OSError``, the output is
as it was.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Container
from contextlib import suppress
from pathlib import Path

from laminar.io.commit import outputs
from laminar.io.commit.file_operations import exchange, link, rename
from laminar.io.naming import MANIFEST, UNFINISHED
from laminar.support.access import copy_access, copy_owner
from laminar.support.durable import sync_file, sync_folder


def changed_folder(staging: Path, out: Path, dropped: Collection[str] | None) -> Path:
    """The smallest folder of ``out`` that has all changes, and whose parent exists.

    Only that folder is replaced, so that a commit cannot disturb a reader of another partition.
    """
    added = outputs.parts_in(staging)
    if dropped is None or not added:
        return Path()
    folder = Path(os.path.commonpath([os.path.dirname(name) for name in (*added, *dropped)]))
    while folder.parts and not (out / folder.parent).exists():
        folder = folder.parent
    return folder


def move_over(
    staging: Path, out: Path, old: Path, folder: Path, *, dropped: Container[str] | None
) -> None:
    """Replace ``folder`` of ``out``, which keeps its files except ``dropped``; None drops all."""
    if not out.exists():
        sync_folder(staging)
        rename(staging, out)
        return
    _keep_files(out, staging, folder, dropped)
    _keep_access(out, staging)
    sync_folder(staging)
    _check_no_foreign_entry(out)
    # Under this name, a repair deletes the folder, which is right before and after the exchange.
    rename(staging, old)
    try:
        if not (out / folder).exists():
            rename(old / folder, out / folder)
            return
        if exchange(old / folder, out / folder):
            return
    except OSError:
        rename(old, staging)
        raise
    rename(old, staging)
    _move_aside_and_in(staging, out, old, dropped)


def return_late_entries(old: Path, out: Path, folder: Path, dropped: Container[str] | None) -> None:
    """Put back what writers without the lock have added just before an exchange."""
    _keep_files(old, out, folder, dropped)
    while (name := outputs.foreign(old)) is not None and not os.path.lexists(out / name):
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        rename(old / name, out / name)


def _move_aside_and_in(staging: Path, out: Path, old: Path, dropped: Container[str] | None) -> None:
    """Move the whole output: readers notice if that is missing, but not if one partition is."""
    _keep_files(out, staging, Path(), dropped)
    _keep_access(out, staging)
    sync_folder(staging)
    rename(out, old)
    try:
        _check_no_foreign_entry(old)
        _keep_files(old, staging, Path(), dropped)  # a run without the lock may have added files
        rename(staging, out)
    except OSError:
        rename(old, out)
        raise


def _check_no_foreign_entry(folder: Path) -> None:
    """Other writers take no lock."""
    if (name := outputs.foreign(folder)) is not None:
        raise OSError(errno.EEXIST, f"another writer has just added {name!r}: move it away")


def _keep_files(source: Path, target: Path, folder: Path, dropped: Container[str] | None) -> None:
    """Hard-link the files in ``folder`` of the earlier output into the new one."""
    if dropped is None:
        return
    parents: set[Path] = set()
    for name in outputs.parts_in(source / folder):
        path = folder / name
        if str(path) not in dropped and not (target / path).exists():
            (target / path).parent.mkdir(parents=True, exist_ok=True)
            link(source / path, target / path)
            parents.update(path.parents)
    for parent in parents:
        sync_folder(target / parent)


def _keep_access(out: Path, staging: Path) -> None:
    """A folder of the output keeps its mode and owner, although a staged one takes its place."""
    for folder, _, _ in os.walk(staging):
        existing = out / os.path.relpath(folder, staging)
        if existing.is_dir():
            copy_access(existing, Path(folder))
            copy_owner(existing, Path(folder))


def move_up(staging: Path, out: Path, old: Path) -> None:
    """Rename the entries of ``staging`` into ``out``, one by one, under a marker."""
    _keep_access(out, staging)
    sync_folder(staging)
    names = sorted(name for name in os.listdir(staging) if name != MANIFEST)
    suffixes = {Path(name).suffix for name in outputs.files_in(staging)} - {""}
    marker = out / f"{UNFINISHED}{min(suffixes, default='.parquet')}"
    was_unfinished = marker.exists()
    marker.write_bytes(outputs.UNFINISHED_TEXT)
    sync_file(marker)
    moves = [(Path(entry.path), old / entry.name) for entry in outputs.entries(out)]
    moves = [move for move in moves if move[0] != marker]
    moves += [(staging / name, out / name) for name in names]
    done: list[tuple[Path, Path]] = []
    try:
        sync_folder(out)
        old.mkdir(exist_ok=True)
        for source, target in moves:
            rename(source, target)
            done.append((source, target))
        _check_no_foreign_entry(old)
        sync_folder(out)
    except OSError:
        for source, target in reversed(done):
            rename(target, source)
        with suppress(OSError):  # it may not have been created
            old.rmdir()
        if not was_unfinished:
            marker.unlink(missing_ok=True)
        raise
    marker.unlink(missing_ok=True)
    (staging / MANIFEST).unlink(missing_ok=True)
    with suppress(FileNotFoundError):  # see rename
        staging.rmdir()
    sync_folder(out)
