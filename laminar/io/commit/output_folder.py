"""An output folder: staged while the job runs, and published atomically at its end.

The files are written into a hidden folder on the file system of the output. Usually that is
beside the output, and publishing is a rename: an existing output moves aside first, comes back
when publishing fails, and is deleted only after the new one is in its place.

A folder that cannot be renamed (a mount point, or one whose parent is not writable) stays in place.
The files are then staged in a hidden folder inside it, and moved up one by one, while an unreadable
marker file flags the output as unfinished; see :mod:`.naming`.

A staging folder with a manifest is kept if its run does not finish, so that it can be resumed.

Runs into one output publish one at a time, under a file lock.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Container, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Self

from laminar.errors import OutputError
from laminar.io.commit import outputs
from laminar.io.commit.file_operations import file_lock, link, rename
from laminar.io.commit.replacement import Removal
from laminar.io.naming import LOCK, MANIFEST, UNFINISHED, hidden_name
from laminar.io.target import File
from laminar.support.durable import replace_file, sync_folder


class Staging:
    """A folder to write into, until :meth:`publish`; as a context manager it cleans up.

    Raises :class:`~laminar.errors.OutputError` from every method that touches the disk.
    """

    def __init__(
        self,
        out: Path,
        run_id: str,
        *,
        overwrite: bool,
        resume: bool = False,
        is_shuffle: bool = True,
        append: bool = False,
        replace_partitions: bool = False,
    ) -> None:
        try:
            self._out = Path(os.path.realpath(out))
        except OSError as error:
            raise OutputError(f"cannot access {out}: {error.strerror}") from error
        self._display_name = out
        self._run_id = run_id
        self._overwrite = overwrite
        self._resume, self._is_shuffle = resume, is_shuffle
        self._append = append
        self._replace_partitions = replace_partitions
        self._replaceable: set[str] = set()
        """The files that the output had before the inputs were listed."""
        self.resumed = False
        """Whether the staging folder was taken over from an earlier run."""
        self.removal: Removal | None = None
        self._inside = False
        self._created: list[Path] = []
        self._published = False
        self._in_use = ExitStack()

    @property
    def place(self) -> Path:
        """Where the files go before they are published."""
        return self._hidden("staging")

    def __enter__(self) -> Self:
        self.check()
        try:
            self._inside = self._out.exists() and outputs.is_fixed(self._out)
            self._make_parents()
            with self._locked():
                self._make_folder()
                self._in_use.enter_context(outputs.in_use(self.place))
                if self._replace_partitions:
                    self._replaceable = outputs.parts_in(self._out)
        except OSError as error:
            self._in_use.close()
            self._remove_parents()
            where = self._display_name if self._inside else self._out.parent
            raise OutputError(f"cannot write to {where}: {error.strerror}") from error
        return self

    def check(self) -> None:
        """Check that the output can be created, as far as possible without writing."""
        self._check_place()
        self._check_output()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._in_use.close()
        if self._published:
            return
        if isinstance(error, outputs.MISLED) or not (self.place / MANIFEST).exists():
            shutil.rmtree(self.place, ignore_errors=True)
        self._remove_parents()

    def save(self, manifest: bytes) -> None:
        """See :meth:`.output.Output.save`."""
        path = self.place / MANIFEST
        try:
            replace_file(path, manifest)
            sync_folder(self.place.parent)
        except OSError as error:
            raise OutputError(f"cannot write {path}: {error.strerror}") from error

    def saved(self) -> bytes:
        """See :meth:`.output.Output.saved`."""
        path = self.place / MANIFEST
        try:
            return path.read_bytes()
        except OSError as error:
            raise OutputError(f"cannot read {path}: {error.strerror}") from error

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        """See :meth:`.output.Output.delete_begun`."""
        outputs.delete_begun(self.place, partitions, finished)

    def publish(self, files: Iterable[File] = ()) -> tuple[str, ...]:
        """Replace the output with the staged files; returns notes on leftovers of the old one."""
        try:
            with self._locked():
                self._in_use.close()
                self._check_output()
                if missing := {file.name for file in files} - set(outputs.files_in(self.place)):
                    raise OutputError(
                        f"cannot publish {self._display_name}: {min(missing)} was deleted from "
                        f"{self.place}, possibly by a run on another machine: run the job again"
                    )
                old = self._move_up() if self._inside else self._move_over()
        except OSError as error:
            if self._published and not self._inside:  # a repeated run would append the rows again
                return (
                    f"warning: {self._display_name} is published, but not synced: {error.strerror}",
                )
            raise OutputError(f"cannot publish {self._display_name}: {error.strerror}") from error
        if old is None:
            return ()
        try:
            outputs.delete_output(old)
        except OSError as error:
            return (f"cannot delete the previous output, which is left in {old}: {error.strerror}",)
        return ()

    def _move_over(self) -> Path | None:
        """Rename the staged folder to the output; returns where the old output is, if any."""
        old = self._hidden("old")
        replaced, dropped = self._out.exists(), self._replaced_files()
        if replaced and self._replace_partitions:
            from laminar.io.commit.row_counts import removal_of  # loads Arrow

            self.removal = removal_of(self._out / name for name in dropped)
        if replaced and self._append:
            self._keep_files(self._out, dropped)
        sync_folder(self.place)
        if replaced:
            rename(self._out, old)
        try:
            if replaced and self._append:  # a run without the lock may have added files
                self._keep_files(old, dropped)
            rename(self.place, self._out)
        except OSError:
            if replaced:
                rename(old, self._out)
            raise
        self._published = True
        sync_folder(self._out.parent)
        (self._out / MANIFEST).unlink(missing_ok=True)
        return old if replaced else None

    def _replaced_files(self) -> set[str]:
        """The files of the output in the partition folders that this run replaces."""
        if not self._replace_partitions:
            return set()
        folders = set(map(os.path.dirname, outputs.parts_in(self.place)))
        before, now = (
            {name for name in names if os.path.dirname(name) in folders}
            for names in (self._replaceable, outputs.parts_in(self._out))
        )
        if before != now:
            raise OutputError(
                f"cannot publish {self._display_name}: another writer changed a replaced "
                f"partition during the run ({min(before ^ now)}): run the job again"
            )
        return now

    def _keep_files(self, old: Path, dropped: set[str]) -> None:
        """Hard-link the files of the old output into the staging folder."""
        folders = set()
        for name in outputs.parts_in(old) - dropped:
            kept = self.place / name
            if not kept.exists():
                kept.parent.mkdir(parents=True, exist_ok=True)
                link(old / name, kept)
                folders.add(kept.parent)
        for folder in folders:
            sync_folder(folder)

    def _move_up(self) -> Path:
        """Rename the staged files into the output; returns where the old ones are.

        On failure, all moves are rolled back.
        """
        old = self._hidden("old")
        sync_folder(self.place)
        names = sorted(name for name in os.listdir(self.place) if name != MANIFEST)
        suffixes = {Path(name).suffix for name in outputs.files_in(self.place)} - {""}
        marker = self._out / f"{UNFINISHED}{min(suffixes, default='.parquet')}"
        _write_durably(marker, outputs.UNFINISHED_TEXT)
        moves = [(Path(entry.path), old / entry.name) for entry in outputs.entries(self._out)]
        moves = [move for move in moves if move[0] != marker]
        moves += [(self.place / name, self._out / name) for name in names]
        done: list[tuple[Path, Path]] = []
        try:
            sync_folder(self._out)
            old.mkdir(exist_ok=True)
            for source, target in moves:
                rename(source, target)
                done.append((source, target))
            sync_folder(self._out)
        except OSError:
            for source, target in reversed(done):
                rename(target, source)
            with suppress(OSError):  # it may not have been created
                old.rmdir()
            marker.unlink(missing_ok=True)
            raise
        self._published = True
        marker.unlink(missing_ok=True)
        (self.place / MANIFEST).unlink(missing_ok=True)
        with suppress(FileNotFoundError):  # see rename
            self.place.rmdir()
        sync_folder(self._out)
        return old

    @contextmanager
    def _locked(self) -> Iterator[None]:
        beside = self._out.with_name(f".{self._out.name}{LOCK}")
        with file_lock(self._out / LOCK if self._inside else beside):
            if self._append:
                outputs.restore_interrupted(self._out)
            yield

    def _hidden(self, role: str) -> Path:
        if self._inside:
            return self._out / hidden_name(None, role, os.getpid(), self._run_id)
        return self._out.with_name(hidden_name(self._out.name, role, os.getpid(), self._run_id))

    def _check_place(self) -> None:
        """Refuse to replace the working directory or one of its ancestors."""
        try:
            here = Path(os.path.realpath(Path.cwd()))
        except OSError:  # it was deleted, so the output cannot contain it
            return
        if self._out == here or self._out in here.parents:
            raise OutputError(
                f"{self._display_name} is or contains the current folder: change --out"
            )

    def _check_output(self) -> None:
        try:
            if not self._out.exists():
                return
            if not self._out.is_dir():
                raise OutputError(f"{self._display_name} exists and is not a folder")
            if next(outputs.entries(self._out), None) is not None:
                self._check_replaceable()
        except OSError as error:
            raise OutputError(f"cannot access {self._display_name}: {error.strerror}") from error

    def _check_replaceable(self) -> None:
        outputs.check_replaceable(
            self._display_name,
            outputs.foreign(self._out),
            outputs.is_unfinished(self._out),
            overwrite=self._overwrite,
            resume=self._resume,
            append=self._append,
        )
        if self._append and outputs.is_fixed(self._out):
            raise OutputError(
                f"{self._display_name} is a mount point, or its parent is not writable, so files "
                "cannot be added atomically; write to a subfolder"
            )
        if not os.access(self._out, os.W_OK | os.X_OK):
            is_read_only = os.statvfs(self._out).f_flag & os.ST_RDONLY
            why = "it is mounted read-only" if is_read_only else "no permission to delete its files"
            raise OutputError(f"cannot replace {self._display_name}: {why}")

    def _make_parents(self) -> None:
        missing = []
        parent = self._out.parent
        while not parent.exists():
            missing.append(parent)
            parent = parent.parent
        for folder in reversed(missing):
            folder.mkdir(exist_ok=True)
            self._created.append(folder)

    def _remove_parents(self) -> None:
        for folder in reversed(self._created):
            try:
                folder.rmdir()
            except OSError:  # another process is using it now
                return

    def _make_folder(self) -> None:
        """Create the staging folder or take over a resumable one; remove other leftovers."""
        place = (self._out, None) if self._inside else (self._out.parent, self._out.name)
        left = outputs.resumable(*place, resume=self._resume)
        self.resumed = left is not None and outputs.resumes(
            (left / MANIFEST).read_bytes(),
            self._display_name,
            resume=self._resume,
            overwrite=self._overwrite,
            is_shuffle=self._is_shuffle,
            remedy=f"delete {left} to start over" if self._append else "--overwrite starts over",
        )
        outputs.remove_leftovers(*place, but=left if self.resumed else None)
        if left is not None and self.resumed:
            rename(left, self.place)
        else:
            self.place.mkdir()


def _write_durably(path: Path, content: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    try:
        os.write(descriptor, content)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
