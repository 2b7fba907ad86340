"""The two ways in which a staging folder takes the place of an output.

Both move the earlier output to the folder ``old``, and bring it back if they raise ``OSError``.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Container
from contextlib import suppress
from pathlib import Path

from laminar.io.commit import outputs
from laminar.io.commit.file_operations import link, rename
from laminar.io.naming import MANIFEST, UNFINISHED
from laminar.support.durable import sync_folder


def move_over(staging: Path, out: Path, old: Path, *, dropped: Container[str] | None) -> None:
    """Rename ``staging`` to ``out``, which keeps its files except ``dropped``; None drops all."""
    exists = out.exists()
    if exists and dropped is not None:
        _keep_files(out, staging, dropped)
    sync_folder(staging)
    if exists:
        rename(out, old)
    try:
        if exists:
            _check_no_foreign_entry(old)
        if exists and dropped is not None:  # a run without the lock may have added files
            _keep_files(old, staging, dropped)
        rename(staging, out)
    except OSError:
        if exists:
            rename(old, out)
        raise


def _check_no_foreign_entry(old: Path) -> None:
    """Other writers take no lock, so only an output that was moved aside can no longer change."""
    if (name := outputs.foreign(old)) is not None:
        raise OSError(errno.EEXIST, f"another writer has just added {name!r}: move it away")


def _keep_files(source: Path, staging: Path, dropped: Container[str]) -> None:
    """Hard-link the files of the earlier output into the staging folder."""
    folders = set()
    for name in outputs.parts_in(source):
        kept = staging / name
        if name not in dropped and not kept.exists():
            kept.parent.mkdir(parents=True, exist_ok=True)
            link(source / name, kept)
            folders.add(kept.parent)
    for folder in folders:
        sync_folder(folder)


def move_up(staging: Path, out: Path, old: Path) -> None:
    """Rename the entries of ``staging`` into ``out``, one by one, under a marker."""
    sync_folder(staging)
    names = sorted(name for name in os.listdir(staging) if name != MANIFEST)
    suffixes = {Path(name).suffix for name in outputs.files_in(staging)} - {""}
    marker = out / f"{UNFINISHED}{min(suffixes, default='.parquet')}"
    was_unfinished = marker.exists()
    _write_durably(marker, outputs.UNFINISHED_TEXT)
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


def _write_durably(path: Path, content: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    try:
        os.write(descriptor, content)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
