"""What the commit of a folder needs to know about its data files. Reads only their metadata."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.commit.replacement import Removal
from laminar.io.hive import recorded_types
from laminar.io.read.file_facts import READ_ERRORS


def removal_of(paths: Iterable[Path]) -> Removal:
    """The removal of these Parquet or Arrow files."""
    rows = uncounted = 0
    for path in paths:
        try:
            rows += _rows_in(path)
        except READ_ERRORS:  # a damaged file must not prevent its own replacement
            uncounted += 1
    return Removal(rows, is_exact=True, version=None, uncounted=uncounted)


def folder_schema(paths: Iterable[Path]) -> pa.Schema:
    """The partition columns that the first file with such a record has; none if there is none."""
    for path in paths:
        if types := recorded_types(_schema_of(path)):
            return pa.schema(types)
    return pa.schema([])


def _schema_of(path: Path) -> pa.Schema:
    """The schema of a file. A damaged file has no columns."""
    try:
        if path.suffix == ".parquet":
            return pq.read_schema(path)
        with pa.ipc.open_file(pa.memory_map(str(path))) as reader:
            return reader.schema
    except READ_ERRORS:
        return pa.schema([])


def _rows_in(path: Path) -> int:
    if path.suffix == ".parquet":
        return pq.read_metadata(path).num_rows
    import pyarrow.dataset as ds  # slow to import, but it counts without decompressing

    return ds.dataset(path, format="ipc").count_rows()
