"""The files that a context owns: its tables, and its copies of data that was not in files."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack

from pyarrow.fs import FileSelector

from laminar.batch.request.distributed_input import engine_of
from laminar.batch.request.inputs import Data, with_staged
from laminar.batch.request.options import Name, WorkerOptions
from laminar.batch.request.spec import NamedInput
from laminar.batch.summary import Summary
from laminar.errors import ConfigError, FunctionError, OutputError
from laminar.io.input_options import InputOptions
from laminar.io.location import below, display_name, is_uri
from laminar.io.naming import natural_key
from laminar.io.read.sources import on_filesystem, reason
from laminar.io.write.block_files import REMEDY, block_folder
from laminar.io.write.temporary_folder import temporary_folder


class Storage:
    """Files stay until :meth:`keep_only` no longer lists their input."""

    def __init__(self, workers: WorkerOptions, staging: Name | None) -> None:
        self._workers = workers
        self.staging = None if staging is None else os.fspath(staging)
        if self.staging and not is_uri(self.staging):
            self.staging = os.path.abspath(self.staging)
        self._owned: list[tuple[set[str], ExitStack]] = []
        """The first source of each input in a group of files, and what deletes that group."""

    def staged(
        self,
        named: Sequence[NamedInput],
        data: Mapping[str, Data],
        staging: Name | None,
        out: Name | None = None,
    ) -> tuple[NamedInput, ...]:
        """``named`` with files for the ``data`` that is in memory, in Ray or in Dask."""
        with ExitStack() as files:
            if out is None and any(map(engine_of, data.values())):
                out = files.enter_context(temporary_folder()) / "out"
            inputs = with_staged(
                named,
                data,
                files,
                out=out,
                staging=staging or self.staging,
                on=self._workers.on,
                scheduler=self._workers.scheduler,
            )
            self._own([new for old, new in zip(named, inputs, strict=True) if new != old], files)
        return inputs

    def table(
        self, name: str, staging: Name | None, write: Callable[[str], Summary]
    ) -> tuple[NamedInput, Summary]:
        """Have ``write`` publish a job's output in a new folder.

        The input lists each file, so that a deleted one is an error and not a smaller table.
        """
        staging = staging or self.staging
        if self._workers.on is not None and not staging:
            raise ConfigError(f"on a cluster, the rows of {name!r} need shared storage: {REMEDY}")
        with ExitStack() as files:
            creating = block_folder(os.fspath(staging), "table") if staging else temporary_folder()
            folder = below(str(files.enter_context(creating)), "rows")
            summary = write(folder)
            table = NamedInput(name, _files_in(folder), (), InputOptions())
            if not table.sources:
                raise FunctionError(
                    f"the table {name!r} would have no columns: return empty data instead of None"
                )
            self._own([table], files)
        return table, summary

    def keep_only(self, inputs: Iterable[NamedInput]) -> None:
        """Delete the files of all other inputs."""
        needed = _first_sources(inputs)
        owned, self._owned = self._owned, []
        with ExitStack() as deleting:
            for sources, files in owned:
                if needed.isdisjoint(sources):
                    deleting.push(files)
                else:
                    self._owned.append((sources, files))

    def _own(self, inputs: Iterable[NamedInput], files: ExitStack) -> None:
        self._owned.append((_first_sources(inputs), files.pop_all()))


def _first_sources(inputs: Iterable[NamedInput]) -> set[str]:
    return {given.sources[0] for given in inputs if given.sources}


def _files_in(folder: str) -> tuple[str, ...]:
    try:
        listed = on_filesystem(folder, lambda files, path: files.get_file_info(FileSelector(path)))
    except OSError as error:
        raise OutputError(f"cannot list {display_name(folder)}: {reason(error)}") from error
    names = (file.base_name for file in listed)
    parts = sorted((name for name in names if name.startswith("part-")), key=natural_key)
    return tuple(below(folder, name) for name in parts)
