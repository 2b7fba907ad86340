"""The files that a context owns: its tables, and its *staged* inputs.

Workers read only files, so data in memory, in Ray or in Dask is first written to files (staged).
After each call, the context deletes the files that its catalog does not refer to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from pyarrow.fs import FileSelector

from laminar.batch.request.distributed_input import engine_of
from laminar.batch.request.inputs import Data, with_staged
from laminar.batch.request.options import Name
from laminar.batch.request.spec import NamedInput
from laminar.batch.request.worker_options import WorkerOptions
from laminar.batch.summary import Summary
from laminar.errors import ConfigError, FunctionError, OutputError
from laminar.io.input_options import InputOptions
from laminar.io.location import below, display_name
from laminar.io.naming import natural_key
from laminar.io.read.sources import on_filesystem, reason
from laminar.io.write.block_files import REMEDY, block_folder
from laminar.io.write.temporary_folder import temporary_folder
from laminar.support.paths import user_path


class _FileGroup(NamedTuple):
    """Files that were written together, and are deleted together."""

    first_sources: set[str]
    """The first path of each input in the group, which identifies that input."""
    cleanup: ExitStack
    """Deletes the files when it is closed."""


class Storage:
    """Creates the files of a context, and keeps them until :meth:`keep_only` omits their input."""

    def __init__(self, worker_options: WorkerOptions, staging: Name | None) -> None:
        self._worker_options = worker_options
        self._default_staging = user_path(staging, "staging") if staging else None
        self._file_groups: list[_FileGroup] = []

    def stage(
        self,
        inputs: Sequence[NamedInput],
        data: Mapping[str, Data],
        staging: Name | None,
        out: Name | None = None,
    ) -> tuple[NamedInput, ...]:
        """Write the ``data`` that is not in files, and return ``inputs`` with the new files.

        Without ``staging``, the data of Ray and Dask is written beside the job's output, ``out``.
        """
        with ExitStack() as cleanup:
            if out is None and has_distributed_data(data):
                out = cleanup.enter_context(temporary_folder()) / "out"
            staged_inputs = with_staged(
                inputs,
                data,
                cleanup,
                out=out,
                staging=staging or self._default_staging,
                on=self._worker_options.on,
                scheduler=self._worker_options.scheduler,
            )
            pairs = zip(inputs, staged_inputs, strict=True)
            written_inputs = [staged for original, staged in pairs if staged != original]
            self._take_ownership(written_inputs, cleanup)
        return staged_inputs

    def can_store(self, staging: Name | None) -> bool:
        """Return whether there is a place for tables that all workers can reach."""
        return self._worker_options.on is None or bool(staging or self._default_staging)

    def create_table(
        self, name: str, staging: Name | None, write: Callable[[str], Summary]
    ) -> tuple[NamedInput, Summary]:
        """Call ``write`` to run a job into a new folder; return the table and the job's summary.

        The table lists each file, so that a deleted file is an error and not a smaller table.
        """
        staging = staging or self._default_staging
        if not self.can_store(staging):
            raise ConfigError(f"on a cluster, the rows of {name!r} need shared storage: {REMEDY}")
        with ExitStack() as cleanup:
            if staging:
                place = user_path(staging, "staging")
                parent = str(cleanup.enter_context(block_folder(place, "table")))
            else:
                parent = str(cleanup.enter_context(temporary_folder()))
            folder = below(parent, "rows")
            summary = write(folder)
            table = NamedInput(name, _list_part_files(folder), (), InputOptions())
            if not table.sources:
                raise FunctionError(
                    f"the table {name!r} would have no columns: return empty data instead of None"
                )
            self._take_ownership([table], cleanup)
        return table, summary

    def keep_only(self, inputs: Iterable[NamedInput]) -> None:
        """Delete each group of files that none of ``inputs`` needs."""
        needed = _first_sources(inputs)
        groups = self._file_groups
        self._file_groups = []
        with ExitStack() as deletions:  # runs all deletions even if one fails
            for group in groups:
                if needed.isdisjoint(group.first_sources):
                    deletions.push(group.cleanup)
                else:
                    self._file_groups.append(group)

    def _take_ownership(self, inputs: Iterable[NamedInput], cleanup: ExitStack) -> None:
        self._file_groups.append(_FileGroup(_first_sources(inputs), cleanup.pop_all()))


def has_distributed_data(data: Mapping[str, Data]) -> bool:
    """Return whether ``data`` includes a Ray Dataset or a Dask DataFrame."""
    return any(map(engine_of, data.values()))


def _first_sources(inputs: Iterable[NamedInput]) -> set[str]:
    return {named_input.sources[0] for named_input in inputs if named_input.sources}


def _list_part_files(folder: str) -> tuple[str, ...]:
    try:
        files = on_filesystem(folder, lambda system, path: system.get_file_info(FileSelector(path)))
    except OSError as error:
        raise OutputError(f"cannot list {display_name(folder)}: {reason(error)}") from error
    names = [file.base_name for file in files if file.base_name.startswith("part-")]
    names.sort(key=natural_key)
    return tuple(below(folder, name) for name in names)
