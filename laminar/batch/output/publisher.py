"""Commits the files of a job to its output, or leaves them in a folder for the caller.

A task may have several attempts, of which the scheduler chooses one. On a file system, the chosen
attempt's files move twice::

    STAGING/.attempts/part-….staged   every attempt writes here, with file names of its own
    STAGING/part-….staged             TaskOutput.publish moves the chosen files out
    OUT/part-…                        publish commits the staging folder

``laminar shuffle`` uses only the last step.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Summary, with_removal
from laminar.errors import OutputError
from laminar.io.commit.hidden_folders import SUPERSEDED
from laminar.io.commit.output import Output, open_output
from laminar.io.commit.outputs import files_in, parts_in
from laminar.io.commit.replacement import Removal
from laminar.io.commit.table_commit import commit_to_table
from laminar.io.commit.tables import Table, open_table
from laminar.io.location import display_name
from laminar.io.naming import MANIFEST, STAGED
from laminar.io.target import File

ATTEMPTS: Final = ".attempts"
"""The subfolder of the staging folder that attempts write to."""


@dataclass(frozen=True, slots=True)
class Published:
    """The outcome of a commit, for the summary of the job."""

    notes: tuple[str, ...] = ()
    removal: Removal | None = None
    """The existing data that the commit has replaced."""
    table: str | None = None

    def added_to(self, summary: Summary) -> Summary:
        """A copy of ``summary`` that includes the commit's notes and what it has replaced."""
        summary = replace(summary, notes=(*summary.notes, *self.notes))
        return with_removal(summary, self.removal, self.table)


def publish(
    spec: JobSpec, output: Output, table: Table | None, files: Collection[File], schema: str
) -> Published:
    """Make ``files`` visible in the output, and add them to ``table`` if there is one.

    ``schema`` is the packed schema of the files, or empty if the job had no result. Raises
    :class:`~laminar.errors.OutputError`.
    """
    partition = spec.writing.named_partition
    if partition:
        from laminar.batch.planner.output.replacing import replaced_partition  # loads Arrow

        partition = replaced_partition(spec, [file.name for file in files], schema)
    folders = {folder for file in files for folder in file.name.split("/") if folder.endswith("=")}
    if table is None:
        adds_rows = spec.writing.append and schema and files
        check_append = partial(_check_appendable, spec, schema) if adds_rows else None
        notes = output.publish(files, partition, check_append)
        unreadable = (
            f"Spark cannot read the folder {folder}/, whose value is empty text"
            for folder in sorted(folders)
        )
        return Published((*notes, *unreadable), output.removal)
    if folders and str(spec.writing.table).startswith("delta:"):
        raise OutputError(
            f"the partition column {min(folders)[:-1]!r} has empty text, which Delta would read as "
            "null: replace it, for example with NULLIF"
        )
    notes = commit_to_table(table, spec.target, output, files, schema)
    return Published(notes, table.removal, spec.writing.table)


def _check_appendable(spec: JobSpec, schema: str) -> None:
    """Repeat the check of the planner."""
    from laminar.batch.planner.output.appending import check_files  # loads Arrow
    from laminar.io.schema import selected, unpack_schema

    columns = selected(unpack_schema(schema), spec.target.columns)
    check_files(spec, columns, sorted(parts_in(Path(spec.out))))


@dataclass(frozen=True, slots=True)
class Destination:
    """Where the attempts of a job's last stage write. The driver sends it to the workers."""

    spec: JobSpec
    place: Path | str
    """The attempts folder, or a URI in object storage."""
    run_id: str
    is_private: bool
    """Whether the files are a result for the caller. A worker that cannot write to ``place`` then
    sends its files to the driver."""


class TaskOutput:
    """The output of a job whose tasks may have several attempts; see :func:`task_output`.

    Invariant: only the files of the chosen attempts become visible, even if others are still
    writing. Attempts write to a subfolder, which is removed once the chosen files have left it. In
    a bucket, only the driver completes an upload.

    ``output`` is None if the result is returned to the caller.
    """

    def __init__(
        self, spec: JobSpec, output: Output | None, table: Table | None, run_id: str
    ) -> None:
        self._spec = spec
        self._output = output
        self._table = table
        self.place = output.place if output else Path(spec.out)
        """The staging folder, or a URI in object storage."""
        attempts = self.place
        if isinstance(attempts, Path):
            attempts /= ATTEMPTS
        self.destination = Destination(spec, attempts, run_id, is_private=output is None)
        self._saved_names: set[str] | None = set()
        """The files that the manifest names. In a resumed run, None until :meth:`take_over`."""
        if output and output.resumed:
            self._saved_names = None

    def saved(self) -> bytes | None:
        """Read the manifest of the interrupted run; None if this run does not resume one."""
        if self._output and self._output.resumed:
            return self._output.saved()
        return None

    def take_over(self, files: Sequence[File]) -> list[File]:
        """Keep these ``files`` of the interrupted run, and delete its other files.

        Returns the files that should have been kept, but are lost.
        """
        from laminar.io.write.part_files import part_files  # loads Arrow

        self._saved_names = {file.name for file in files}
        attempts = self.destination.place
        if not isinstance(attempts, Path):
            return part_files(attempts).lost(files)
        with _output_errors(attempts):
            _undo_partial_publish(attempts, self._saved_names)
            self.delete_unsaved_files()
            return part_files(attempts).lost(files)

    def save(self, manifest: bytes, files: Iterable[File]) -> None:
        """Replace the manifest. From now on, ``files`` are kept if the job fails."""
        if self._output is None:
            return
        saved_names = {file.name for file in files}
        saved_names.update(self._saved_names or ())
        self._saved_names = saved_names
        self._output.save(manifest)

    def delete_unsaved_files(self) -> None:
        """Delete the files of attempts, except the files that a resumed run can use."""
        attempts = self.destination.place
        if not isinstance(attempts, Path) or self._saved_names is None:
            return
        with suppress(OSError):  # the next run deletes what is left
            for name in list(files_in(attempts)):
                if name.removesuffix(STAGED) not in self._saved_names:
                    (attempts / name).unlink(missing_ok=True)

    def publish(self, files: Collection[File], schema: str) -> Published:
        """Commit the ``files`` of the chosen attempts, and discard all other files.

        Raises :class:`~laminar.errors.OutputError`.
        """
        if isinstance(self.place, Path):
            suffix = STAGED if self._output else ""
            with _output_errors(self.place):
                for file in files:
                    source = self.place / ATTEMPTS / f"{file.name}{STAGED}"
                    _move_file(source, self.place / f"{file.name}{suffix}")
                self.discard_attempts()
        if self._output is None:
            return Published()
        return publish(self._spec, self._output, self._table, files, schema)

    def discard_attempts(self) -> None:
        """Delete the attempts folder, even if attempts are still writing to it."""
        attempts = self.destination.place
        if isinstance(attempts, Path) and attempts.exists():
            # The rename is a fence: afterwards, no attempt can add a file.
            fenced_folder = attempts.rename(attempts.with_name(f"{ATTEMPTS}-ended"))
            shutil.rmtree(fenced_folder)


@contextmanager
def task_output(spec: JobSpec, *, writes_files: bool) -> Iterator[TaskOutput]:
    """Open the output of a job, and clean up after its attempts on exit.

    Unless the job ``writes_files``, its result is for the caller, and ``spec.out`` is an empty
    temporary folder. Raises :class:`~laminar.errors.OutputError`.
    """
    run_id = secrets.token_hex(4)
    with ExitStack() as stack:
        table = open_table(spec.target)
        output = None
        if writes_files:
            output = stack.enter_context(open_output(spec.target, run_id))
        job_output = TaskOutput(spec, output, table, run_id)
        attempts = job_output.destination.place
        if isinstance(attempts, Path):
            with _output_errors(attempts):
                attempts.mkdir(exist_ok=True)
            if writes_files:
                stack.callback(job_output.delete_unsaved_files)
            else:
                stack.callback(shutil.rmtree, attempts, ignore_errors=True)
        yield job_output


def _undo_partial_publish(attempts: Path, saved_names: Iterable[str]) -> None:
    """Restore the staging folder of a run that may have been killed while it published."""
    staging = attempts.parent
    for saved_name in saved_names:
        name = f"{saved_name}{STAGED}"
        if (staging / name).exists():
            _move_file(staging / name, attempts / name)
    for path in staging.iterdir():
        if path.name in (ATTEMPTS, MANIFEST, SUPERSEDED):
            continue
        if path.is_dir():
            shutil.rmtree(path)
        else:
            os.unlink(path)


def _move_file(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    os.rename(source, target)


@contextmanager
def _output_errors(folder: Path) -> Iterator[None]:
    """Convert an ``OSError`` to an ``OutputError`` that names the file, or else ``folder``."""
    try:
        yield
    except OSError as error:
        path = display_name(error.filename or folder)
        raise OutputError(f"cannot write {path}: {error.strerror}") from error
