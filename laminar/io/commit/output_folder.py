"""An output folder: staged while the job runs, and published atomically at its end.

The files are written into a hidden folder on the file system of the output. Usually that is
beside the output, and publishing is one rename or exchange of folders; see :mod:`.folder_swap`.

A folder that cannot be renamed (a mount point, or one whose parent is not writable) stays in place.
The files are then staged in a hidden folder inside it, and moved up one by one, while an unreadable
marker file flags the output as unfinished; see :mod:`.naming`.

A staging folder with a manifest is kept if its run does not finish, so that it can be resumed.

Runs into one output, or into its partition folders, publish one at a time, under a file lock.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable, Collection, Container, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Self

from laminar.errors import OutputError
from laminar.io.commit import outputs
from laminar.io.commit.file_operations import file_lock, rename
from laminar.io.commit.folder_swap import changed_folder, move_over, move_up, return_late_entries
from laminar.io.commit.hidden_folders import (
    SUPERSEDED,
    HiddenFolders,
    adopt_files,
    hide_files,
    reveal_files,
)
from laminar.io.naming import IN_A_TABLE, LOCK, MANIFEST, PENDING, STAGED, is_values, marker_names
from laminar.io.target import File
from laminar.support.access import (
    PRIVATE_FOLDER,
    check_not_planted,
    copy_access,
    file_mode_in,
    folder_mode_in,
)
from laminar.support.durable import replace_file, sync_folder
from laminar.support.option_names import spell

if TYPE_CHECKING:
    from laminar.io.hive import Keys


class Staging(outputs.Run):
    """A folder to write into, until it is published; see :class:`.output.Output`."""

    def __init__(self, out: Path, run_id: str, **options: bool) -> None:
        super().__init__(run_id, **options)
        with outputs.failing("access", out):
            self._out = Path(os.path.realpath(out))
        self._display_name = out
        self._initial_files: set[str] = set()
        """The files that the output had before the inputs were listed."""
        self._folders = HiddenFolders(self._out)
        self._created: list[Path] = []
        self._in_use = ExitStack()

    @property
    def place(self) -> Path:
        """Where the files go before they are published."""
        return self._hidden("staging")

    def __enter__(self) -> Self:
        self._check_place()
        try:
            is_inside = _is_fixed(self._out)
            self._folders = HiddenFolders(self._out, is_inside)
            if is_inside and not os.access(self._out, os.W_OK):
                self._check_output()  # it has a better message than the lock
            with self._locked():
                self._check_output()
                self._make_folder()
                if self.append:
                    self._initial_files = outputs.parts_in(self._out)
        except BaseException as error:
            self._in_use.close()
            self._remove_parents()
            if not isinstance(error, OSError):
                raise
            where = self._display_name if self._folders.is_inside else self._out.parent
            raise OutputError(f"cannot write to {where}: {error.strerror}") from error
        return self

    def check(self) -> None:
        """Check that the output can be created, as far as possible without writing."""
        self._check_place()
        self._check_output()

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._in_use.close()
        if self._published or self._hidden("commit").exists():  # the next run repairs a commit
            return
        is_resumable = (self.place / MANIFEST).exists() and not (self.place / SUPERSEDED).exists()
        if isinstance(error, outputs.STARTS_OVER) or not is_resumable:
            shutil.rmtree(self.place, ignore_errors=True)
        self._remove_parents()

    def save(self, manifest: bytes) -> None:
        path = self.place / MANIFEST
        with outputs.failing("write", path):
            replace_file(path, manifest, file_mode_in(self.place.parent))
            sync_folder(self.place.parent)

    def saved(self) -> bytes:
        path = self.place / MANIFEST
        with outputs.failing("read", path):
            return path.read_bytes()

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        outputs.delete_begun(self.place, partitions, finished)

    def publish(
        self,
        files: Collection[File] = (),
        partition: Keys = (),
        check_append: Callable[[], None] | None = None,
    ) -> tuple[str, ...]:
        names = [file.name for file in files]
        try:
            with self._locked():
                self._in_use.close()
                self._check_publishable(names)
                if check_append and outputs.parts_in(self._out) - self._initial_files:
                    check_append()
                with self._marked_unfinished(names):
                    reveal_files(self.place, names, self.place)
                    if not self._out.exists():  # the marker's folder is new, so it has the umask
                        copy_access(self._hidden("commit"), self.place)
                    self._replace_output(partition)
                    notes = _delete_old_output(self._hidden("old"))
                self._folders.recover(overwrites=self.overwrite)
                self._discard_older_work()
        except OSError as error:
            # If the run failed now, a retry would append the rows again.
            if self._published and not self._folders.is_inside:
                problem = f"not synced or cleaned up: {error.strerror}"
                if os.path.lexists(self._hidden("commit")):
                    problem += "; until the next run, a marker fails globs over its parent folder"
                return (f"warning: {self._display_name} is published, but {problem}",)
            raise OutputError(f"cannot publish {self._display_name}: {error.strerror}") from error
        return notes

    def add(self, files: Collection[File], record: bytes) -> outputs.EarlierRuns:
        names = [file.name for file in files]
        with outputs.failing("publish", self._display_name), self._locked():
            self._check_publishable(names)
            self._out.mkdir(exist_ok=True)
            if not (self._out / IN_A_TABLE).exists():
                (self._out / IN_A_TABLE).touch()
            replace_file(self._out / f"{PENDING}{self.run_id}", record, file_mode_in(self._out))
            reveal_files(self.place, names, self._out)
            sync_folder(self._out)
            sync_folder(self._folders.parent)
            self._discard_older_work()  # this includes the manifest of this run
            earlier_files = outputs.parts_in(self._out).difference(names)
            return outputs.EarlierRuns(earlier_files, self._records_of_ended_runs())

    def check_owner(self) -> None:
        if not self.place.exists():
            raise OutputError(f"another run has removed {self.place}: run the job again")

    def delete(self, names: Iterable[str]) -> None:
        with outputs.failing("clean up", self._display_name):
            for name in names:
                (self._out / name).unlink(missing_ok=True)

    def _records_of_ended_runs(self) -> dict[str, bytes]:
        records = {}
        paths = list(self._out.glob(f"{PENDING}*"))
        running = self._folders.staging_runs()
        for path in paths:
            if path.name.removeprefix(PENDING) not in running:
                with suppress(FileNotFoundError):  # its run has just committed
                    records[path.name] = path.read_bytes()
        return records

    def _discard_older_work(self) -> None:
        self._folders.remove_abandoned(resume=self.resume)
        self._folders.supersede()

    def _check_publishable(self, names: Collection[str]) -> None:
        self._check_output()
        staged = set(outputs.files_in(self.place))
        for name in names:
            if f"{name}{STAGED}" not in staged:
                raise OutputError(
                    f"cannot publish {self._display_name}: {name} was deleted from "
                    f"{self.place}, possibly by a run on another machine: run the job again"
                )
        if SUPERSEDED in staged:
            (self.place / MANIFEST).unlink(missing_ok=True)
            (self.place / SUPERSEDED).unlink(missing_ok=True)

    @contextmanager
    def _marked_unfinished(self, names: Collection[str]) -> Iterator[None]:
        """Make the readers that enter hidden folders fail; see :mod:`.hidden_folders`."""
        commit = self._hidden("commit")
        commit.mkdir()
        with outputs.in_use(commit):
            try:
                for marker in marker_names(names or outputs.parts_in(self._out), self.run_id):
                    (commit / marker).parent.mkdir(parents=True, exist_ok=True)
                    (commit / marker).write_bytes(outputs.UNFINISHED_TEXT)
                yield
            except (OSError, OutputError):
                if not (self._published or self._hidden("old").exists()):
                    hide_files(self.place)
                    shutil.rmtree(commit, ignore_errors=True)
                raise
            shutil.rmtree(commit, ignore_errors=True)

    def _replace_output(self, partition: Keys) -> None:
        if self._folders.is_inside:
            move_up(self.place, self._out, self._hidden("old"))
            self._published = True
            return
        dropped = None
        if self.append:
            dropped = self._replaced_files(partition)
            if self.replace_partitions and self._out.exists():
                from laminar.io.commit.file_metadata import removal_of  # loads Arrow

                self.removal = removal_of(self._out / name for name in dropped)
        old, folder = self._hidden("old"), changed_folder(self.place, self._out, dropped)
        move_over(self.place, self._out, old, folder, dropped=dropped)
        self._published = True
        sync_folder((self._out / folder).parent)
        sync_folder(self._out.parent)
        (self._out / MANIFEST).unlink(missing_ok=True)
        if old.exists():
            return_late_entries(old, self._out, folder, dropped)

    def _replaced_files(self, partition: Keys) -> set[str]:
        """The files of the output in the partition folders that this run replaces."""
        if not self.replace_partitions:
            return set()
        from laminar.io.commit.named_partition import check_one_spelling, is_within  # loads Arrow
        from laminar.io.hive import keys_of

        written_folders = set(map(os.path.dirname, outputs.parts_in(self.place)))

        def is_replaced(name: str) -> bool:
            if partition:
                return is_within(name, partition)
            return os.path.dirname(name) in written_folders

        before = set(filter(is_replaced, self._initial_files))
        existing = outputs.parts_in(self._out)
        written_keys = {key for folder in written_folders for key in keys_of(f"{folder}/")}
        check_one_spelling(self._out, existing, partition or written_keys)
        now = set(filter(is_replaced, existing))
        if before != now:
            raise OutputError(
                f"cannot publish {self._display_name}: another writer changed a replaced "
                f"partition during the run ({min(before ^ now)}): run the job again"
            )
        return now

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Exclude the commits of other runs, and repair those of killed runs.

        ``lake/day=1`` may be a partition of the output ``lake``, whose commit moves it.
        """
        enclosing = map(HiddenFolders, _enclosing(self._out))
        with ExitStack() as locks:
            for folders in (*enclosing, self._folders):
                out = folders.out
                self._make_parents(out)
                locks.enter_context(file_lock(out / LOCK if folders.is_inside else _lock_of(out)))
                folders.recover(overwrites=self.overwrite and out == self._out)
            if self._out.exists() and (self.overwrite or self.append):
                for partition in outputs.interrupted_partitions(self._out):
                    HiddenFolders(partition).recover(overwrites=self.overwrite)
            yield

    def _hidden(self, role: str) -> Path:
        return self._folders.own(role, self.run_id)

    def _check_place(self) -> None:
        """Refuse to replace a file, the working directory or one of its ancestors."""
        with suppress(OSError):  # it is created later, or that reports the error
            if not stat.S_ISDIR(self._out.stat().st_mode):
                raise OutputError(f"{self._display_name} exists and is not a folder")
        try:
            here = Path(os.path.realpath(Path.cwd()))
        except OSError:  # it was deleted, so the output cannot contain it
            return
        if self._out == here or self._out in here.parents:
            raise OutputError(
                f"{self._display_name} is or contains the current folder: change {spell('--out')}"
            )

    def _check_output(self) -> None:
        with outputs.failing("access", self._display_name):
            check_not_planted(self._display_name)
            if self.belongs_to_table or not self._out.exists():
                return
            names = [entry.name for entry in outputs.entries(self._out)]
            if self.for_table:
                outputs.check_table_folder(self._display_name, names)
            elif names:
                self._check_replaceable()

    def _check_replaceable(self) -> None:
        outputs.check_replaceable(
            self._display_name,
            outputs.foreign(self._out),
            outputs.is_unfinished(self._out),
            overwrite=self.overwrite,
            resume=self.resume,
            append=self.append,
        )
        if self.append and outputs.is_fixed(self._out):
            raise OutputError(
                f"{self._display_name} is a mount point, or its parent is not writable, so files "
                "cannot be added atomically; write to a subfolder"
            )
        if not os.access(self._out, os.W_OK | os.X_OK):
            is_read_only = os.statvfs(self._out).f_flag & os.ST_RDONLY
            why = "it is mounted read-only" if is_read_only else "no permission to delete its files"
            raise OutputError(f"cannot replace {self._display_name}: {why}")

    def _make_parents(self, out: Path) -> None:
        missing = list(takewhile(lambda parent: not parent.exists(), out.parents))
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
        left = self._folders.resumable(resume=self.resume)
        if left is not None and self._resumes((left / MANIFEST).read_bytes(), self._display_name):
            self.resumed = True
            rename(left, self.place)  # this fences the earlier run
            adopt_files(self.place)
        else:
            self._make_new_folder()
        self._in_use.enter_context(outputs.in_use(self.place))
        self._folders.remove_abandoned(resume=self.resume)

    def _make_new_folder(self) -> None:
        """Until the commit, it is open only to those who share the output or its parent.

        Inside an output it is as open as the results, because a reader that lists hidden folders,
        as pyarrow does, fails on one that it cannot enter.
        """
        is_of_table = self.for_table or self.belongs_to_table
        is_in_output = self._folders.is_inside or is_of_table or is_values(self._out.name)
        existing = filter(Path.exists, (self._out, self._out.parent))
        mode = 0o777 if is_in_output else max(map(folder_mode_in, existing))
        self.place.mkdir(mode)
        if mode != PRIVATE_FOLDER and self._out.exists():
            copy_access(self._out, self.place)
            self.place.chmod(self.place.stat().st_mode & (mode | stat.S_ISGID))


@contextmanager
def locked_parts(out: Path) -> Iterator[list[str]]:
    """The sorted data files of an output, which no commit changes until the block ends."""
    real = Path(os.path.realpath(out))
    with ExitStack() as lock:
        with outputs.failing("read", out):
            outermost = next(iter(_enclosing(real)), real)
            if os.access(outermost.parent, os.W_OK):
                with suppress(FileNotFoundError):  # a failed run has removed the empty parent
                    lock.enter_context(file_lock(_lock_of(outermost)))
            names = sorted(outputs.parts_in(out))
        yield names


def _enclosing(out: Path) -> list[Path]:
    """The folders, outermost first, whose commits may move their partition ``out``."""
    partitions = takewhile(lambda path: is_values(path.name), (out, *out.parents))
    return [path.parent for path in partitions if not _is_fixed(path.parent)][::-1]


def _lock_of(out: Path) -> Path:
    return out.parent / f".{out.name}{LOCK}"


def _is_fixed(out: Path) -> bool:
    try:
        return out.exists() and outputs.is_fixed(out)
    except FileNotFoundError:  # a commit has just moved it
        return False


def _delete_old_output(old: Path) -> tuple[str, ...]:
    """Returns a note if that fails."""
    if not old.exists():
        return ()
    try:
        outputs.delete_output(old)
    except OSError as error:
        if old.exists():
            hide_files(old)
        return (f"cannot delete the previous output, which is left in {old}: {error.strerror}",)
    return ()
