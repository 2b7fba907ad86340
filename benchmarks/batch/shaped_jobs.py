"""One small job for each shape of rows, for ``benchmarks.regression``. Outputs are checked."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
import pyarrow.parquet as pq

from benchmarks import data, shapes
from benchmarks.contest import Sample
from benchmarks.errors import ChildError
from benchmarks.parquet import fresh_output
from benchmarks.peers.whole_jobs import KEY, SORT_KEY
from benchmarks.process import measured
from benchmarks.settings import Settings

FETCHED, WRITTEN = "MB fetched", "MB written"
TIMEOUT_SECONDS = 900
WIDE_COLUMNS, WIDE_VALUES = 2000, 20_000_000
DISTINCT_VALUES = 100

_checked: set[tuple[str, Path, tuple[str, ...]]] = set()


class Shape(NamedTuple):
    """A job of :mod:`benchmarks.peers.whole_jobs`, and the function that provides its input."""

    title: str
    job: str
    source: Callable[[Settings], Path]


def trial(settings: Settings, job: str, source: Path, inside: Sequence[str] = ()) -> Sample:
    """The CPU seconds of a job. A program's first output is compared with the whole input."""
    output = fresh_output(settings)
    options = {"job": job, "source": str(source), "output": str(output)}
    report = measured("whole_jobs:run", settings.logs, TIMEOUT_SECONDS, inside=inside, **options)
    if (job, source, tuple(inside)) not in _checked:
        _check(job, source, output)
        _checked.add((job, source, tuple(inside)))
    fresh_output(settings)
    return Sample(
        report["cpu_s"], {FETCHED: report["fetched"] / 1e6, WRITTEN: report["written"] / 1e6}
    )


def _check(job: str, source: Path, output: Path) -> None:
    expected, found = _read(source), _read(output)
    if job.endswith("sort"):
        keys = found[SORT_KEY].combine_chunks()
        if pc.less(keys[1:], keys[:-1]).true_count:
            raise ChildError(f"the output of the {job} is out of order")
    if sorted(found.column_names) != sorted(expected.column_names):
        raise ChildError(f"the output of the {job} has other columns than its input")
    found = found.select(expected.column_names).cast(expected.schema)
    if not found.sort_by(KEY).equals(expected.sort_by(KEY)):
        raise ChildError(f"the output of the {job} has other rows than its input")


def _read(folder: Path) -> pa.Table:
    """The rows of all files in the order of their names, with decoded categories."""
    tables = [pyarrow.json.read_json(path) for path in folder.glob("*.jsonl")]
    tables += [pq.ParquetFile(path).read() for path in sorted(folder.rglob("*.parquet"))]
    types = (getattr(field.type, "value_type", field.type) for field in tables[0].schema)
    schema = pa.schema(zip(tables[0].column_names, types, strict=True))
    return pa.concat_tables(table.cast(schema) for table in tables).combine_chunks()


def wide_table(settings: Settings, columns: int = WIDE_COLUMNS, factor: int = 1) -> Path:
    """A Parquet file of small numbers in ``columns`` columns, every second of them as text."""
    rows = _scaled(settings, WIDE_VALUES * factor) // columns

    def write(folder: Path) -> None:
        random = np.random.default_rng(0)
        table = {KEY: pa.array(np.arange(rows))}
        for number in range(columns):
            values = pa.array(random.integers(DISTINCT_VALUES, size=rows))
            table[f"c{number}"] = values if number % 2 else values.cast(pa.string())
        pq.write_table(pa.table(table), folder / "rows.parquet")

    return data.generated(settings.cache / f"columns-{columns}-rows-{rows}", write)


def _sparse_json(settings: Settings) -> Path:
    """Each row has a key of its own; half of them are fields of one object."""
    rows = _scaled(settings, 6000)

    def write(folder: Path) -> None:
        with (folder / "rows.jsonl").open("w") as file:
            for row in range(rows):
                own = {f"key{row}": row if row % 4 < 2 else f"value {row}"}
                print(json.dumps({KEY: row} | ({"fields": own} if row % 2 else own)), file=file)

    return data.generated(settings.cache / f"sparse-json-{rows}", write)


def _long_text(settings: Settings) -> Path:
    return shapes.long_text(settings.cache, 1000 if settings.quick else 4000)


def _categoricals(settings: Settings) -> Path:
    rows = _scaled(settings, 4_000_000)

    def write(folder: Path) -> None:
        names = pa.array([f"customer number {number}" for number in range(rows // 20)])
        codes = np.random.default_rng(0).integers(len(names), size=rows, dtype=np.int32)
        table = {KEY: np.arange(rows), "customer": pa.DictionaryArray.from_arrays(codes, names)}
        pq.write_table(pa.table(table), folder / "rows.parquet")

    return data.generated(settings.cache / f"categoricals-{rows}", write)


def _numbers(files: int, file_rows: int, settings: Settings) -> Path:
    files = _scaled(settings, files)

    def write(folder: Path) -> None:
        for number in range(files):
            keys = pa.array(np.arange(number * file_rows, (number + 1) * file_rows))
            table = pa.table({KEY: keys, "text": keys.cast(pa.string())})
            pq.write_table(table, folder / f"{number}.parquet")

    return data.generated(settings.cache / f"numbers-{files}-of-{file_rows}", write)


def _scaled(settings: Settings, count: int) -> int:
    return max(1, count // 20) if settings.quick else count


SHAPES = (
    Shape("File shuffle of 2,000 columns", "shuffle", wide_table),
    Shape("Sort of 2,000 columns", "sort", wide_table),
    Shape("File shuffle of JSON with 6,000 sparse keys", "shuffle", _sparse_json),
    Shape("File shuffle of texts of 100 kB", "shuffle", _long_text),
    Shape("A function on 200,000 categories", "function", _categoricals),
    Shape("File shuffle of 5,000 small files", "shuffle", partial(_numbers, 5000, 200)),
    Shape("Overlapping reads of retained output", "overlapping reads", partial(_numbers, 4, 10**6)),
)
