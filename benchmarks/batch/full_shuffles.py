"""Queries that move every row, against DuckDB and DataFusion: CPU seconds."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.errors import ChildError
from benchmarks.process import Child
from benchmarks.settings import Settings

OURS, REFERENCE = "Laminar", "DuckDB"
FILES, FILE_ROWS = 8, 1_000_000
COST_MAX, QUERY_COST_MAX = 1.5, 2.5
TIMEOUT_SECONDS = 1800
PEAK_MEMORY = "peak MiB of a worker, or of the process"
ID_STRIDE = 104_729
"""A prime, so that its multiples visit every id in a scattered order."""

QUERIES = {
    "nearly unique groups": """
        select shop, item, day, customer, sum(price) as revenue, count(*) as purchases
        from sales group by shop, item, day, customer""",
    "large join": """
        select item, price, name, score from sales join customers on customer = customers.id""",
    "global `row_number`": """
        select name, score, row_number() over (order by id) as position from customers""",
    "global moving average": """
        select name, avg(score) over (order by id rows 30 preceding) as average from customers""",
    "`corr` by group": """
        select shop, units, corr(price, day) as correlation from sales group by shop, units""",
}

METHOD = f"""\
Two generated tables have {FILES * FILE_ROWS // 10**6} million rows each, or ten times as many:
sales with 300 shops and 200,000 items, and customers in a scattered order. The value is the CPU
time of all processes for five queries in a new session, until each result is an Arrow table.
Laminar has two workers of 1 GiB, DuckDB two threads and 2 GiB, and DataFusion two partitions and no
limit. Results are compared with DuckDB's, by a checksum of the exact columns and by a sum of each
float column that is weighted by it."""

_checksums: dict[tuple[Path, str], tuple[Any, ...]] = {}


def contests(settings: Settings) -> Iterator[Contest]:
    """DuckDB runs first, because its results are the reference."""
    for files in (FILES, 10 * FILES):
        is_small = files == FILES
        engines = (REFERENCE, OURS, "DataFusion") if is_small else (REFERENCE, OURS)
        trial = partial(_trial, settings, files)
        group = [Contestant.from_trial(it, partial(trial, it), ours=it == OURS) for it in engines]
        yield Contest(
            f"Five queries on {files * FILE_ROWS // 10**6} million rows",
            "CPU seconds",
            higher_is_better=False,
            groups=[group],
            targets={(OURS, REFERENCE): 1 / COST_MAX},
            measures=[Measure(name, target=1 / QUERY_COST_MAX) for name in QUERIES],
            warm_ups=0,
            repeats=None if is_small else 1,
        )


def _trial(settings: Settings, files: int, engine: str) -> Sample:
    file_rows = FILE_ROWS // 100 if settings.quick else FILE_ROWS
    write = partial(_write_tables, files, file_rows)
    folder = data.generated(settings.cache / f"full-shuffles-{files}-of-{file_rows}", write)
    tables = {table.name: str(table) for table in folder.iterdir()}
    settings.scratch.mkdir(parents=True, exist_ok=True)
    reports = {}
    with TemporaryDirectory(dir=settings.scratch) as scratch:
        options = {"engine": engine, "tables": tables, "queries": QUERIES, "scratch": scratch}
        child = Child("large_results:run", settings.logs, **options)
        try:
            for name in QUERIES:
                reports[name] = child.expect(TIMEOUT_SECONDS)
                _check(engine, (folder, name), Path(scratch, "result.arrow"))
                child.send(proceed=True)
        finally:
            child.stop()
    notes = {name: report["cpu_s"] for name, report in reports.items()}
    cpu_s = sum(notes.values())
    notes["seconds"] = sum(report["seconds"] for report in reports.values())
    notes[PEAK_MEMORY] = max(report["worker_bytes"] for report in reports.values()) / 2**20
    return Sample(cpu_s, notes)


def _check(engine: str, key: tuple[Path, str], path: Path) -> None:
    with pa.memory_map(str(path)) as file:
        found = checksum(pa.ipc.open_file(file).read_all())
    path.unlink()
    if engine == REFERENCE:
        _checksums[key] = found
    expected = _checksums[key]
    are_close = map(partial(math.isclose, rel_tol=1e-9), found[2:], expected[2:])
    if found[:2] != expected[:2] or not all(are_close):
        raise ChildError(f"{key[1]}: the checksum is {found}, but DuckDB's is {expected}")


def checksum(rows: pa.Table) -> tuple[Any, ...]:
    """The row count, a hash of the exact columns, and a weighted sum of each float column."""
    floats = [field.name for field in rows.schema if pa.types.is_floating(field.type)]
    exact = ", ".join(f'"{name}"::text' for name in rows.column_names if name not in floats)
    sums = "".join(f', fsum("{name}" * (hash({exact}) % 1000 + 1))' for name in floats)
    with duckdb.connect() as connection:
        query = f"select count(*), sum(hash({exact})){sums} from result"
        return connection.from_arrow(rows).query("result", query).fetchall()[0]


def _write_tables(files: int, file_rows: int, folder: Path) -> None:
    total_rows = files * file_rows
    for number in range(files):
        below = partial(np.random.default_rng(number).integers, size=file_rows)
        ids = np.arange(number * file_rows, (number + 1) * file_rows)
        sales = {
            "id": ids,
            "shop": _named("shop", below(300)),
            "item": _named("item", below(200_000)),
            "day": below(365, dtype=np.int32),
            "customer": below(total_rows),
            "units": below(20, dtype=np.int32),
            "price": below(100_000) / 100,
        }
        customers = {
            "id": ids * ID_STRIDE % total_rows,
            "name": _named("name", ids),
            "score": below(10_000) / 10,
        }
        for name, columns in {"sales": sales, "customers": customers}.items():
            (folder / name).mkdir(exist_ok=True)
            with duckdb.connect() as connection:
                rows = connection.from_arrow(pa.table(columns))
                rows.write_parquet(str(folder / name / f"{number}.parquet"))


def _named(noun: str, numbers: Any) -> pa.Array[Any]:
    return pc.binary_join_element_wise(noun, pa.array(numbers).cast(pa.string()), " ")
