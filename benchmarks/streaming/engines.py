"""Stream processors that stay up between trials, and the check of what they write."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Any

import duckdb

from benchmarks.contest import Contestant, Sample, Trial
from benchmarks.jars import jars
from benchmarks.nexmark_answers import ANSWERS
from benchmarks.process import Child, ChildError, PeerMissing, run_command
from benchmarks.release import importing
from benchmarks.settings import Settings
from benchmarks.streaming.events import WORKERS, folder_of, row_count

OURS, FLINK = "Laminar", "PyFlink"
BATCHES = "Bytewax, Arrow batches"
ARRAYS = "Bytewax, Arrow batches, numpy state"
HADOOP = "org.apache.hadoop:hadoop-client-runtime:3.4.1"
EVENTS_QUICK = 50_000
WARM_UP_SHARE = 4
TIMEOUT_SECONDS = 300.0
START = "job start-up, s"
ORDERED_ANSWERS = {
    "unique": "select distinct auction from bid",
    "timer": "select bidder, max(date_time) + interval 1 day from bid group by 1",
}


@dataclass(frozen=True, slots=True)
class Task:
    """A query over a number of events."""

    query: str
    events: int

    @property
    def tables(self) -> tuple[str, ...]:
        return ("person", "auction") if self.query in ("q3", "q8") else ("bid",)

    @property
    def rows(self) -> int:
        return row_count(self.events, self.tables)


class Engines(ExitStack):
    """Starts each engine at its first use, and stops all at the end of the block."""

    def __init__(self, settings: Settings, code: Path | None = None) -> None:
        """``code`` is the folder from which to import Laminar, if not the installed one."""
        super().__init__()
        self._settings, self._code = settings, code
        self._running: dict[str, Child] = {}

    def contestant(self, engine: str, task: Task, **options: float) -> Contestant:
        """``options`` are passed to the engine with each request."""
        if self._settings.quick:
            task = replace(task, events=EVENTS_QUICK)
        return Contestant(engine, partial(self._ready, engine, task, options), engine == OURS)

    @contextmanager
    def _ready(self, engine: str, task: Task, options: dict[str, float]) -> Iterator[Trial]:
        if engine == FLINK and not self._settings.quick:  # only the JVM has code to warm up
            share = WARM_UP_SHARE if engine in self._running else 1
            self._trial(engine, replace(task, events=task.events // share), options)
        yield partial(self._trial, engine, task, options)

    def _trial(self, engine: str, task: Task, options: dict[str, float]) -> Sample:
        source = folder_of(self._settings.cache, task.events, task.tables)
        scratch = self._settings.scratch / "nexmark"
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir(parents=True)
        child = self._running.pop(engine, None) or self._start(engine)  # not reused if it fails
        request = {"query": task.query, "source": str(source), "scratch": str(scratch)}
        child.send(**request, **options)
        report = child.expect(TIMEOUT_SECONDS)
        self._running[engine] = child
        check(task, source, scratch / "out")
        return Sample(task.rows / report["seconds"] / 1e6, {START: report["start"]})

    def _start(self, engine: str) -> Child:
        start = partial(Child, workers=WORKERS)
        logs = self._settings.logs
        if engine == FLINK:
            variables = ["env", f"HADOOP_CLASSPATH={':'.join(flink_jars(self._settings))}"]
            variables.append(f"FLINK_LOG_DIR={logs}")
            child = start("flink:nexmark", logs, python=flink_python(), inside=variables)
        elif engine == OURS and self._code is not None:
            child = start("laminar_flow:nexmark", logs, inside=importing(self._code))
        elif engine in (BATCHES, ARRAYS):
            variables = ["env", "POLARS_MAX_THREADS=1"]
            child = start(
                "bytewax_batches:nexmark", logs, inside=variables, arrays=engine == ARRAYS
            )
        else:
            child = start("laminar_flow:nexmark", logs)
        self.callback(child.stop)
        child.expect(TIMEOUT_SECONDS)
        return child


def flink_python() -> str:
    """The interpreter that has PyFlink."""
    python = os.environ.get("FLINK_PYTHON")
    if python is None or shutil.which("java") is None:
        raise PeerMissing("PyFlink requires Java, and its interpreter in FLINK_PYTHON")
    return python


def flink_jars(settings: Settings) -> list[str]:
    """What Flink needs for Parquet. On the JVM's class path, it stays compiled between jobs."""
    program = "from importlib.metadata import version; print(version('apache-flink'))"
    version = run_command([flink_python(), "-c", program], timeout_seconds=60).stdout.strip()
    return jars(settings.cache, f"org.apache.flink:flink-sql-parquet:{version}", HADOOP)


def check(task: Task, source: Path, output: Path) -> None:
    """Raise ``ChildError`` unless the files in ``output`` have the rows of DuckDB's answer."""
    files = [str(file) for file in output.glob("[!._]*")]
    if not files:
        raise ChildError(f"{task.query} wrote no files")
    checksum, expected = _answer(task, source)
    with _connect() as database:
        rows = database.read_parquet(files)
        if task.query == "sum":  # prices are positive, so the last update is the largest
            rows = rows.aggregate("auction, max(total)")
        found = rows.query("result", f"select {checksum} from result").fetchall()
    if found != expected:
        raise ChildError(f"{task.query} has count and checksum {found}, expected {expected}")


@cache
def _answer(task: Task, source: Path) -> tuple[str, Any]:
    query = (ANSWERS | ORDERED_ANSWERS)[task.query]
    with _connect() as database:
        for table in task.tables:
            database.read_parquet(f"{source}/{table}.parquet").create_view(table)
        if task.query == "q5":  # count first, or the windows multiply the rows
            panes = (
                "(select auction, time_bucket(interval 2 second, bid.date_time) as date_time, "
                "count(*) as n from bid group by 1, 2)"
            )
            query = query.replace("count(*)", "sum(n)").replace("from bid,", f"from {panes},")
        rows = database.sql(query)
        values = ", ".join(f"#{number}::{kind}" for number, kind in enumerate(rows.types, 1))
        checksum = f"count(*), sum(hash({values}))"
        return checksum, rows.query("result", f"select {checksum} from result").fetchall()


def _connect() -> duckdb.DuckDBPyConnection:
    return duckdb.connect().execute("set TimeZone = 'UTC'; set enable_progress_bar = false")
