"""The files in an engine's store, which DataFusion scans.

::

    tables/3/day=1/000000007.parquet     file 7 of the plain table 3
    tables/4/0.arrow                     converted rows of table 4
    shared/0/0.arrow                     rows of shared query 0
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pyarrow as pa

from laminar.errors import SpillError
from laminar.query.engine import Engine
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.fields import Kind
from laminar.query.script import shared_name
from laminar.support.option_names import spell

TABLES_FOLDER: Final = "tables"
_SHARED_FOLDER: Final = "shared"

WRITE_BUFFER_BYTES: Final = 64 << 10
"""Arrow writes each buffer of a batch by itself. Larger ones are not copied."""


def shared_number(plan: ops.Plan) -> int | None:
    """Return the number of the shared query whose result ``plan`` scans; None for other nodes."""
    if isinstance(plan, ops.Operator) and plan.kind is Kind.ARROW_SCAN:
        return number_in_path(plan, _SHARED_FOLDER)
    return None


def number_in_path(scan: ops.Operator, top_folder: str) -> int | None:
    """Return N if ``scan`` reads files in ``top_folder/N/``."""
    segments = scans.first_path(scan).split("/")
    if segments[0] != top_folder:
        return None
    return int(segments[1])


def register_shared(
    engine: Engine, number: int, schema: pa.Schema, parts: Sequence[Iterable[pa.RecordBatch]]
) -> None:
    """Add the result of a shared query to DataFusion's catalog, with one file for each part."""
    folder = engine.folder / _SHARED_FOLDER / str(number)
    folder.mkdir(parents=True)
    for index, batches in enumerate(parts):
        write_arrow(folder / f"{index}.arrow", schema, batches)
    url = f"{ops.STORE}/{_SHARED_FOLDER}/{number}/"
    engine.context.register_arrow(f'"{shared_name(number)}"', url, schema=schema)


def write_arrow(path: Path, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
    """Write a task's input as an Arrow IPC file. Raises :class:`~laminar.errors.SpillError`."""
    with (
        writing_to(path),
        pa.BufferedOutputStream(pa.OSFile(str(path), "wb"), WRITE_BUFFER_BYTES) as file,
        pa.ipc.new_file(file, schema) as writer,
    ):
        for batch in batches:
            writer.write_batch(batch)


@contextmanager
def writing_to(path: Path) -> Iterator[None]:
    """Raise the errors of writing a task's input as :class:`~laminar.errors.SpillError`."""
    try:
        yield
    except OSError as error:
        raise SpillError(
            f"cannot write to {path.parent}: {error}; set {spell('--spill-dir')} to a larger disk, "
            "or add workers"
        ) from error
