"""Publishes a batch job's files and commits them to a table, and cleans up after killed runs.

The files must exist before the table's transaction. A run that dies between the two leaves orphan
files, which the table's readers ignore. So that a later run can delete them, each run first writes
a *pending record*: the line ``laminar pending 1``, the table's state, and one file name per line.

Invariant: no version of the table refers to a file that is deleted here. A run deletes the files of
a record only if the record's run is fenced, and its own commit directly follows the recorded state.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from laminar.errors import OutputError
from laminar.io.commit.output import Output
from laminar.io.commit.tables import COMMIT_ATTEMPTS_MAX, Table, commit_with_retries
from laminar.io.library_errors import library_reason
from laminar.io.location import display_name
from laminar.io.naming import PENDING, is_part, is_table_folder
from laminar.io.target import File, Target
from laminar.storage.cloud.retries import with_retries
from laminar.support.option_names import spell

_HEADER: Final = "laminar pending 1"


def commit_to_table(
    table: Table, target: Target, output: Output, files: Collection[File], schema: str
) -> tuple[str, ...]:
    """Publish ``files`` and add them to ``table``; returns notes on the leftovers of other runs.

    ``schema`` is packed, or empty if the job had no result. Raises
    :class:`~laminar.errors.OutputError`; the files then stay.
    """
    names = [file.name for file in files]
    earlier_files, records = output.add(files, "\n".join([_HEADER, table.state, *names]).encode())
    own_record = f"{PENDING}{output.run_id}"
    if not (schema or target.writing.named_partition):
        output.delete([own_record])
        return ()
    parent_state = _commit(table, target, output, files, schema)
    orphans, is_complete = _orphans_of(records, parent_state)
    try:
        output.delete(orphans.difference(names))
        output.delete([*records, own_record])
    except OutputError as error:  # if the run failed, a retry would add the rows again
        return (f"warning: the rows are committed, but Laminar {error}",)
    out, notes = display_name(target.out), []
    if not is_complete:
        notes.append(
            f"an earlier run into {out} was stopped during its commit: the table has all of its "
            "rows or none, and the table's own clean-up removes unused files"
        )
    # Up to release 0.5, a used folder was refused, which kept a retry from appending twice.
    if earlier_files - orphans and not (target.writing.replaces or is_table_folder(target.out)):
        notes.append(
            f"warning: an earlier run has also written to {out}, and this run has appended to its "
            f"rows: {spell('--replace-only')} makes a retry safe, and omitting {spell('--out')} "
            "avoids this warning"
        )
    return tuple(notes)


def _commit(
    table: Table, target: Target, output: Output, files: Collection[File], schema: str
) -> str:
    """Returns the state of the table that the commit follows."""
    from laminar.io.schema import selected, unpack_schema  # loads Arrow

    parent_state = ""

    def confirm() -> None:
        nonlocal parent_state
        parent_state = table.state
        output.check_owner()

    columns = selected(unpack_schema(schema), target.columns) if schema else None
    added = [file for file in files if file.rows]
    try:
        add = partial(table.add, str(target.out), added, columns, confirm)
        if not commit_with_retries(partial(with_retries, table.folder, add)):
            raise OutputError(f"{COMMIT_ATTEMPTS_MAX} conflicts with other writers")
    except Exception as error:  # the table libraries have no common base class
        out = display_name(target.out)
        start = f"{out} is complete, but adding it to {target.writing.table} failed"
        if not table.may_have_committed:
            raise OutputError(f"{start} and committed nothing: {library_reason(error)}") from error
        raise OutputError(
            f"{start}: {library_reason(error)}: check whether the table has the rows before you "
            "run the job again"
        ) from error
    return parent_state


def _orphans_of(records: Mapping[str, bytes], parent_state: str) -> tuple[set[str], bool]:
    """The files that were certainly never committed, and whether that covers all ``records``."""
    orphans: set[str] = set()
    is_complete = True
    for record in records.values():
        lines = record.decode(errors="replace").split("\n")
        if lines[:2] == [_HEADER, parent_state]:
            orphans.update(filter(is_part, lines[2:]))
        else:
            is_complete = False
    return orphans, is_complete
