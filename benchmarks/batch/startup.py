"""The fixed cost of each kind of job: a program that processes 100 rows."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.errors import ChildError
from benchmarks.parquet import TRIAL_TIMEOUT_SECONDS, fresh_output
from benchmarks.process import run_command
from benchmarks.settings import Settings

METHOD = """\
The input is a Parquet file of 100 rows, and each result is checked by its sum. In the first
contest, a trial is a new Python program with default options, from its start to its exit. pandas
is installed, so DataFusion imports it. In the second contest, a program repeats one query."""

ROWS = 100
TOTAL = sum(range(ROWS))
QUERY = "select sum(k) from t"
IMPORTS, DUCKDB = "imports of numpy, pyarrow and DataFusion", "DuckDB"
SINGLE_CALL, CONTEXT = "laminar.sql", "Context.sql"
PROGRAMS = {
    SINGLE_CALL: "import laminar; print(laminar.sql(query, {'t': source}).read_all()[0][0])",
    "laminar.map_batches": (
        "import laminar; rows = laminar.map_batches(lambda batch: batch, source).read_all(); "
        "print(sum(rows['k'].to_pylist()))"
    ),
    "laminar.run_shuffle": "import laminar; laminar.run_shuffle(source, by='k', out=f'{out}/rows')",
    "flow.run": (
        "from laminar import flow; job = flow.read(flow.files(source)); "
        "flow.run(job.write(flow.parquet(f'{out}/rows')), store=f'{out}/state')"
    ),
    DUCKDB: (
        "import duckdb; duckdb.read_parquet(source).create_view('t'); "
        "print(duckdb.sql(query).fetchall()[0][0])"
    ),
    IMPORTS: f"import numpy, pyarrow.parquet, datafusion; print({TOTAL})",
}
IMPORT_TIMES_MAX = dict.fromkeys(PROGRAMS, 1.8) | {"laminar.run_shuffle": 1.3}


def contests(settings: Settings) -> Iterator[Contest]:
    """A whole program, and a further query of a program."""
    source = settings.cache / "hundred-rows.parquet"
    source.parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table({"k": range(ROWS)}), source)
    ours = [name for name in PROGRAMS if name not in (DUCKDB, IMPORTS)]
    programs = [
        Contestant.from_trial(name, partial(_program, name, source, settings), ours=name in ours)
        for name in PROGRAMS
    ]
    yield Contest(
        "A whole program",
        "seconds",
        higher_is_better=False,
        groups=[programs],
        targets={(name, IMPORTS): 1 / IMPORT_TIMES_MAX[name] for name in ours},
        repeats=9,
    )
    queries = [
        Contestant(name, partial(_repeated_query, name, source), ours=name == CONTEXT)
        for name in (CONTEXT, SINGLE_CALL, DUCKDB)
    ]
    yield Contest("A further query", "ms", higher_is_better=False, groups=[queries], repeats=9)


def _program(name: str, source: Path, settings: Settings) -> Sample:
    out = fresh_output(settings)
    out.mkdir()
    program = f"import sys; query, source, out = sys.argv[1:]; {PROGRAMS[name]}"
    command = [sys.executable, "-c", program, QUERY, str(source), str(out)]
    finished = run_command(command, timeout_seconds=TRIAL_TIMEOUT_SECONDS)
    total = finished.stdout or sum(pq.read_table(out / "rows")["k"].to_pylist())
    _check(name, int(total))
    return Sample(finished.seconds)


@contextmanager
def _repeated_query(name: str, source: Path) -> Iterator[Trial]:
    inputs = {"t": source}
    if name == DUCKDB:
        with duckdb.connect() as connection:
            connection.read_parquet(str(source)).create_view("t")
            yield partial(_timed, name, lambda: connection.sql(QUERY).to_arrow_table())
    elif name == CONTEXT:
        with laminar.Context(inputs) as context:
            yield partial(_timed, name, lambda: context.sql(QUERY).read_all())
    else:
        yield partial(_timed, name, lambda: laminar.sql(QUERY, inputs).read_all())


def _timed(name: str, query: Callable[[], pa.Table]) -> Sample:
    started = time.perf_counter()
    result = query()
    elapsed_s = time.perf_counter() - started
    _check(name, result[0][0].as_py())
    return Sample(1000 * elapsed_s)


def _check(name: str, total: int) -> None:
    if total != TOTAL:
        raise ChildError(f"{name} has the sum {total}, instead of {TOTAL}")
