"""Stages a Ray Dataset or a Dask DataFrame as files, which a job reads like any other input.

Tasks of Ray or Dask write each block to shared storage. No row passes through the driver, and the
replacement of a lost worker reads the same rows again.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from laminar.errors import InputError, LaminarError
from laminar.support.libraries import is_instance
from laminar.support.paths import user_path

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    WriteBlock: TypeAlias = Callable[[pa.Table], str]
    """Writes one block to a new file, and returns the file's path or URI."""

CPU_RELEASE_TIMEOUT_S: Final = 2.0
"""The longest wait for Ray to report the CPUs of the staging tasks as free again."""

DASK_UNNAMED_INDEX: Final = "__null_dask_index__"
"""The name under which Dask stores an unnamed index in Parquet files."""


class RayDataset(Protocol):
    """A ``ray.data.Dataset``."""

    def map_batches(self, *args: Any, **kwargs: Any) -> Any:
        """See Ray Data."""


class DaskFrame(Protocol):
    """A ``dask.dataframe.DataFrame``."""

    def to_delayed(self) -> Any:
        """See Dask."""


def engine_of(data: object) -> str | None:
    """Return ``"ray"`` for a Ray Dataset, ``"dask"`` for a Dask DataFrame, and otherwise None."""
    if is_instance(data, "ray.data", "Dataset"):
        return "ray"
    if is_instance(data, "dask.dataframe", "DataFrame"):
        return "dask"
    return None


@contextmanager
def staged_blocks(
    data: Any,
    name: str,
    *,
    out: str | os.PathLike[str],
    staging: str | os.PathLike[str] | None,
    on: str | None,
    scheduler: str | None,
) -> Iterator[tuple[str, ...]]:
    """Compute ``data`` into temporary files in ``staging``, or else beside ``out``.

    Yields the paths of the files. ``name`` identifies the input in errors. Stage the data before
    reserving workers, which would leave no CPU for the tasks of Ray or Dask.
    """
    from laminar.io.write.block_files import block_folder, parent_of, write_block

    parent = user_path(staging, "staging") if staging else parent_of(os.fspath(out))
    with block_folder(parent) as folder:
        write = partial(write_block, folder=folder)
        try:
            if engine_of(data) == "ray":
                files = _stage_ray(data, name, write)
            else:
                files = _stage_dask(data, write, scheduler, on_cluster=on == "dask")
        except LaminarError:
            raise
        except Exception as error:  # the tasks run the user's code
            raise InputError(f"cannot compute {name}: {type(error).__name__}: {error}") from error
        yield tuple(files)


def _stage_ray(dataset: Any, name: str, write: WriteBlock) -> list[str]:
    import ray

    def stage(block: pa.Table) -> dict[str, list[str]]:
        try:
            return {"file": [write(block)], "error": [""]}
        except LaminarError as error:  # Ray can be configured to drop blocks whose task raises
            return {"file": [""], "error": [str(error)]}

    def free_cpus() -> float:
        return float(ray.available_resources().get("CPU", 0))

    free_cpus_before = free_cpus() if ray.is_initialized() else 0
    staging = dataset.map_batches(stage, batch_size=None, batch_format="pyarrow")
    with _preserving_order(staging):
        results = staging.take_all()
    for result in results:
        if result["error"]:
            raise InputError(result["error"])
    files = [str(result["file"]) for result in results] or [write(_empty_ray_block(dataset, name))]

    # Ray reports released CPUs with a delay, and their number is the default worker count.
    deadline = time.monotonic() + CPU_RELEASE_TIMEOUT_S
    while free_cpus() < free_cpus_before and time.monotonic() < deadline:
        time.sleep(0.05)
    return files


@contextmanager
def _preserving_order(dataset: Any) -> Iterator[None]:
    """By default, Ray gives blocks as they finish. The options may be those of the user's data."""
    options = dataset.context.execution_options
    before, options.preserve_order = options.preserve_order, True
    try:
        yield
    finally:
        options.preserve_order = before


def _empty_ray_block(dataset: Any, name: str) -> pa.Table:
    """A table without rows that has the columns of a Ray Dataset."""
    import pyarrow as pa

    schema = dataset.schema()
    if schema is None or not schema.names:
        raise InputError(f"{name} is a Ray Dataset with no rows and no schema")
    types = [kind if isinstance(kind, pa.DataType) else pa.null() for kind in schema.types]
    return pa.schema(zip(schema.names, types, strict=True)).empty_table()


def _stage_dask(
    frame: Any, write: WriteBlock, scheduler: str | None, *, on_cluster: bool
) -> list[str]:
    import dask

    with ExitStack() as stack:
        if on_cluster:
            from laminar.hosting.clusters.dask_cluster import computing_on

            stack.enter_context(computing_on(scheduler))
        task = partial(_stage_partition, write, frame.dtypes.to_dict())
        stage = dask.delayed(task, f"stage-{secrets.token_hex(8)}")
        results = dask.compute(*map(stage, frame.to_delayed()))

    # The dtypes of an empty partition are often guesses, so use one only if all are empty.
    files_with_rows = [file for file, rows in results if rows]
    if files_with_rows:
        return files_with_rows
    first_file, _ = results[0]
    return [first_file]


def _stage_partition(
    write: WriteBlock, declared_dtypes: dict[Any, Any], partition: Any
) -> tuple[str, int]:
    """Write one pandas partition of a Dask DataFrame; return its file and its row count."""
    import pyarrow as pa

    # pandas guesses the dtype of a column without values; the null type merges with any other.
    for name, column in partition.items():
        declared_dtype = declared_dtypes.get(name, column.dtype)
        if len(column) and column.dtype != declared_dtype and column.isna().all():
            partition = partition.copy(deep=False)
            partition[name] = None
    has_named_index = any(name not in (None, DASK_UNNAMED_INDEX) for name in partition.index.names)
    file = write(pa.Table.from_pandas(partition, preserve_index=has_named_index))
    return file, len(partition)
