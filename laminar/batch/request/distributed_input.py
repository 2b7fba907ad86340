"""Ray Datasets and Dask DataFrames as inputs.

Their own tasks write each block to shared storage, so no row passes through the driver, and the
replacement of a lost worker reads the same rows again.
"""

from __future__ import annotations

import os
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from laminar.errors import InputError, LaminarError

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    Write: TypeAlias = Callable[[pa.Table], str]

CPU_RELEASE_S: Final = 2.0


class RayDataset(Protocol):
    """A ``ray.data.Dataset``."""

    def map_batches(self, *args: Any, **kwargs: Any) -> Any:
        """See Ray Data."""


class DaskFrame(Protocol):
    """A ``dask.dataframe.DataFrame``."""

    def to_delayed(self) -> Any:
        """See Dask."""


def engine_of(data: object) -> str | None:
    """``ray`` or ``dask`` for their data, otherwise None. Imports neither."""
    for module, name in (("ray.data", "Dataset"), ("dask.dataframe", "DataFrame")):
        if isinstance(data, getattr(sys.modules.get(module), name, ())):
            return module.partition(".")[0]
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
    """Compute ``data`` into files in ``staging`` or beside ``out``.

    Call it before reserving workers, which would leave no CPU for the tasks.
    """
    from laminar.io.write.block_files import block_folder, parent_of, write_block

    with block_folder(os.fspath(staging) if staging else parent_of(os.fspath(out))) as folder:
        write = partial(write_block, folder=folder)
        try:
            if engine_of(data) == "ray":
                files = _stage_ray(data, name, write)
            else:
                files = _stage_dask(data, write, on == "dask", scheduler)
        except LaminarError:
            raise
        except Exception as error:  # the tasks run the user's code
            raise InputError(f"cannot compute {name}: {type(error).__name__}: {error}") from error
        yield tuple(files)


def _stage_ray(dataset: Any, name: str, write: Write) -> list[str]:
    import pyarrow as pa
    import ray

    def stage(block: pa.Table) -> dict[str, list[str]]:
        try:
            return {"file": [write(block)], "error": [""]}
        except LaminarError as error:  # Ray can be configured to drop blocks whose task raises
            return {"file": [""], "error": [str(error)]}

    free = ray.available_resources().get("CPU", 0) if ray.is_initialized() else 0
    files = []
    for row in dataset.map_batches(stage, batch_size=None, batch_format="pyarrow").take_all():
        if row["error"]:
            raise InputError(row["error"])
        files.append(str(row["file"]))
    if not files:
        schema = dataset.schema()
        if schema is None or not schema.names:
            raise InputError(f"{name} is a Ray Dataset with no rows and no schema")
        types = [kind if isinstance(kind, pa.DataType) else pa.null() for kind in schema.types]
        files = [write(pa.schema(list(zip(schema.names, types, strict=True))).empty_table())]
    # Ray reports released CPUs with a delay, and their number is the default worker count.
    deadline = time.monotonic() + CPU_RELEASE_S
    while ray.available_resources().get("CPU", 0) < free and time.monotonic() < deadline:
        time.sleep(0.05)
    return files


def _stage_dask(frame: Any, write: Write, on_cluster: bool, scheduler: str | None) -> list[str]:
    import dask

    with ExitStack() as stack:
        if on_cluster:
            from laminar.hosting.clusters.dask_cluster import computing_on

            stack.enter_context(computing_on(scheduler))
        task = partial(_stage_partition, write, frame.dtypes.to_dict())
        stage = dask.delayed(task, f"stage-{secrets.token_hex(8)}")
        written = dask.compute(*map(stage, frame.to_delayed()))
    # The dtypes of an empty partition are often guesses.
    return [file for file, rows in written if rows] or [written[0][0]]


def _stage_partition(write: Write, dtypes: dict[Any, Any], partition: Any) -> tuple[str, int]:
    import pyarrow as pa

    # pandas guesses the dtype of a column without values; the null type merges with any other.
    for name, column in partition.items():
        if len(column) and column.dtype != dtypes.get(name, column.dtype) and column.isna().all():
            partition = partition.copy(deep=False)
            partition[name] = None
    named = any(name not in (None, "__null_dask_index__") for name in partition.index.names)
    return write(pa.Table.from_pandas(partition, preserve_index=named)), len(partition)
