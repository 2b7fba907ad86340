"""Warns before a run replaces rows of a table or folder of which it reads only a part."""

from __future__ import annotations

from collections.abc import Container, Iterable
from pathlib import Path
from urllib.parse import unquote

from laminar.batch.planner.overlap import resolved
from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.commit.outputs import parts_in
from laminar.io.commit.replacement import check_removable, in_partitions
from laminar.io.commit.tables import load_table, table_errors
from laminar.io.location import is_uri


def replacement_notes(spec: JobSpec, inputs: Iterable[str]) -> tuple[str, ...]:
    """A warning if ``inputs`` are some of the files that the run removes from its table, not all.

    Raises :class:`~laminar.errors.OutputError` if those cannot be removed, or are in a folder.
    """
    writing = spec.writing
    if not writing.replaces:
        return ()
    names = set(map(_canonical, inputs))
    if writing.table is None:
        _check_whole_folders(Path(resolved(str(spec.out))), names)
        return ()
    with table_errors(writing):
        removed = [file for file in load_table(writing).live_files() if file.is_data]
    read = {file for file in removed if _canonical(file.name) in names}
    if writing.replace_partitions:
        removed = in_partitions(removed, {file.partition for file in read})
    check_removable(removed)
    unread = sum(file.rows for file in removed if file not in read)
    if not (read and unread):
        return ()
    if writing.replace_rows:
        whole, flag = writing.table, "--replace-rows"
        remedy = "--replace-partitions keeps the partitions that the run does not write"
    else:
        whole, flag = f"its partitions in {writing.table}", "--replace-partitions"
        remedy = "read the table itself, with --where"
    lost = f"{flag} also removes {unread:,} row{'s' * (unread > 1)} that the run does not read"
    return (f"warning: the input is only a part of {whole}, and {lost}: {remedy}",)


def _check_whole_folders(out: Path, inputs: Container[str]) -> None:
    """Unlike a table, a folder has no earlier version to restore."""
    files = [out / name for name in sorted(parts_in(out))]
    compacted = {file.parent for file in files if str(file) in inputs}
    for file in files:
        if file.parent in compacted and str(file) not in inputs:
            raise OutputError(
                f"--replace-partitions would delete {file}, which the run does not read: use the "
                "whole partition folder as the input"
            )


def _canonical(name: str) -> str:
    found = resolved(name)
    return unquote(found) if is_uri(found) else found
