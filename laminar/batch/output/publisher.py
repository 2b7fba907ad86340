"""Makes the files of a job visible, or hands them to the caller."""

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
from laminar.io.commit.output import Output, open_output
from laminar.io.commit.outputs import files_in
from laminar.io.commit.replacement import Removal
from laminar.io.commit.tables import Table, add_output, open_table
from laminar.io.location import display_name
from laminar.io.naming import MANIFEST
from laminar.io.target import File
from laminar.support.durable import sync_folder

ATTEMPTS: Final = ".attempts"


@dataclass(frozen=True, slots=True)
class Published:
    """What the commit adds to the summary of a job."""

    notes: tuple[str, ...] = ()
    removal: Removal | None = None
    table: str | None = None

    def added_to(self, summary: Summary) -> Summary:
        """``summary`` with it."""
        summary = replace(summary, notes=(*summary.notes, *self.notes))
        return with_removal(summary, self.removal, self.table)


def publish(
    spec: JobSpec, output: Output, table: Table | None, files: Collection[File], schema: str
) -> Published:
    """Publish the output, and add it to its table. Raises :class:`~laminar.errors.OutputError`."""
    notes = output.publish(files)
    if table is None:
        return Published((*notes, *_empty_folder_notes(files)), output.removal)
    removal = add_output(table, spec.target, files, schema) if schema else output.removal
    return Published(notes, removal, spec.writing.table)


@dataclass(frozen=True, slots=True)
class Destination:
    """Where the attempts of a job's last stage write."""

    spec: JobSpec
    place: Path | str
    run_id: str
    is_private: bool
    """The files are for the caller, so a worker that does not share ``place`` sends them."""


class TaskOutput:
    """The output of a job whose tasks may have several attempts; see :func:`task_output`.

    Invariant: only the files of the chosen attempts become visible, even if others are still
    writing. Attempts write to a subfolder, which is removed once the chosen files have left it. In
    a bucket, only the driver completes an upload.
    """

    def __init__(self, spec: JobSpec, output: Output | None, table: Table | None, run: str) -> None:
        self._spec, self._output, self._table = spec, output, table
        self.place = place = output.place if output else Path(spec.out)
        attempts = place / ATTEMPTS if isinstance(place, Path) else place
        self.destination = Destination(spec, attempts, run, output is None)
        self._kept: set[str] | None = None if output and output.resumed else set()
        """The files that the manifest names; None until an earlier run's have been taken over."""

    def saved(self) -> bytes | None:
        """The manifest of the run that this one resumes, if any."""
        return self._output.saved() if self._output and self._output.resumed else None

    def take_over(self, files: Sequence[File]) -> list[File]:
        """Keep these files of the earlier run, and delete its others; returns the lost ones."""
        from laminar.io.write.part_files import part_files  # loads Arrow

        self._kept, attempts = {file.name for file in files}, self.destination.place
        if not isinstance(attempts, Path):
            return part_files(attempts).lost(files)
        with _writing(attempts):
            for name in self._kept:  # the run may have been killed while it published
                if (attempts.parent / name).exists():
                    (attempts / name).parent.mkdir(parents=True, exist_ok=True)
                    os.rename(attempts.parent / name, attempts / name)
            for path in attempts.parent.iterdir():
                if path.name not in (ATTEMPTS, MANIFEST):
                    (shutil.rmtree if path.is_dir() else os.unlink)(path)
            self.tidy()
            return part_files(attempts).lost(files)

    def save(self, manifest: bytes, files: Iterable[File]) -> None:
        """Replace the manifest. ``files`` then outlast a failure."""
        if self._output is not None:
            self._kept = {*(self._kept or ()), *(file.name for file in files)}
            self._output.save(manifest)

    def tidy(self) -> None:
        """Delete the files of attempts, except those that a later run can use."""
        if isinstance(attempts := self.destination.place, Path) and self._kept is not None:
            with suppress(OSError):  # the next run deletes what is left
                for name in set(files_in(attempts)) - self._kept:
                    (attempts / name).unlink(missing_ok=True)

    def publish(self, files: Collection[File], schema: str) -> Published:
        """Raises :class:`~laminar.errors.OutputError`."""
        if isinstance(self.place, Path):
            with _writing(self.place):
                self._choose(self.place, files)
        if self._output is None:
            return Published()
        return publish(self._spec, self._output, self._table, files, schema)

    def _choose(self, place: Path, files: Iterable[File]) -> None:
        folders: set[Path] = set()
        for file in files:
            (place / file.name).parent.mkdir(parents=True, exist_ok=True)
            os.rename(place / ATTEMPTS / file.name, place / file.name)
            folders.update(Path(file.name).parents[:-1])
        for folder in folders:
            sync_folder(place / folder)
        self.discard_attempts()

    def discard_attempts(self) -> None:
        """After the rename, no attempt can add a file."""
        if isinstance(attempts := self.destination.place, Path) and attempts.exists():
            shutil.rmtree(attempts.rename(attempts.with_name(f"{ATTEMPTS}-ended")))


@contextmanager
def task_output(spec: JobSpec, *, writes_files: bool) -> Iterator[TaskOutput]:
    """Unless the job ``writes_files``, ``spec.out`` is an empty temporary folder.

    Raises :class:`~laminar.errors.OutputError`.
    """
    run_id = secrets.token_hex(4)
    with ExitStack() as stack:
        table = open_table(spec.target)
        output = stack.enter_context(open_output(spec.target, run_id)) if writes_files else None
        result = TaskOutput(spec, output, table, run_id)
        if isinstance(place := result.destination.place, Path):
            with _writing(place):
                place.mkdir(exist_ok=True)
            stack.callback(result.tidy if writes_files else partial(shutil.rmtree, place, True))
        yield result


@contextmanager
def _writing(place: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        what = display_name(error.filename or place)
        raise OutputError(f"cannot write {what}: {error.strerror}") from error


def _empty_folder_notes(files: Iterable[File]) -> list[str]:
    folders = {folder for file in files for folder in file.name.split("/") if folder.endswith("=")}
    return [
        f"Spark cannot read the folder {folder}/, whose value is empty text: "
        "--csv-null '' reads empty CSV fields as null, and --where can exclude such rows"
        for folder in sorted(folders)
    ]
