"""Inputs of unusual shape: many columns, long values, one huge record batch."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.data import must_generate

COLUMNS = 800
LONG_VALUE_BYTES = 100_000
BATCH_ROW_BYTES = 24
KEY = "id"


def wide(cache: Path, rows: int) -> Path:
    """A folder with one Parquet file of 800 columns, in row groups of 20,000 rows."""

    def write(path: Path) -> None:
        random = np.random.default_rng(1)
        writer = None
        for start in range(0, rows, 20_000):
            count = min(20_000, rows - start)
            columns = {KEY: np.arange(start, start + count)}
            for number in range(1, COLUMNS):
                fractions = number % 2 == 0
                whole = random.integers(0, 1000, count)
                columns[f"c{number}"] = random.random(count) if fractions else whole
            table = pa.table(columns)
            writer = writer or pq.ParquetWriter(path, table.schema)
            writer.write_table(table, row_group_size=count)
        if writer is not None:
            writer.close()

    return _cached(cache / f"wide-{rows}", "wide.parquet", write)


def long_text(cache: Path, rows: int) -> Path:
    """A folder with one Parquet file of texts of 100 kB, as pyarrow writes it."""

    def write(path: Path) -> None:
        random = np.random.default_rng(1)
        with pq.ParquetWriter(path, pa.schema([(KEY, pa.int64()), ("text", pa.string())])) as out:
            for start in range(0, rows, 1000):
                text = [random.bytes(LONG_VALUE_BYTES // 2).hex() for _ in range(1000)]
                out.write_table(pa.table({KEY: range(start, start + 1000), "text": text}))

    return _cached(cache / f"long-{rows}", "long.parquet", write)


def one_batch(cache: Path, size_bytes: int) -> Path:
    """A folder with an Arrow file of a single record batch."""

    def write(path: Path) -> None:
        rows = size_bytes // BATCH_ROW_BYTES
        random = np.random.default_rng(1)
        columns = {KEY: np.arange(rows), "a": random.random(rows), "b": random.random(rows)}
        batch = pa.record_batch(columns)
        with pa.OSFile(str(path), "wb") as sink, pa.ipc.new_file(sink, batch.schema) as writer:
            writer.write_batch(batch)

    return _cached(cache / f"batch-{size_bytes}", "batch.arrow", write)


def _cached(folder: Path, name: str, write: Callable[[Path], None]) -> Path:
    if must_generate(folder / name):
        folder.mkdir(parents=True, exist_ok=True)
        temporary = folder / f".{name}.unfinished"
        write(temporary)
        temporary.rename(folder / name)
    return folder
