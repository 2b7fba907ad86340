"""Runs queries with the production coordinator on workers in this process; and compares results."""

import datetime
import math
from contextlib import ExitStack
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import anyio
import duckdb
import pyarrow as pa
from datafusion import SessionConfig, SessionContext

from laminar.batch.output.results import read_result
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.spec import JobSpec
from laminar.batch.request.worker_options import ProcessOptions
from laminar.batch.scheduling import task_sizes
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query import program
from laminar.query.distribution import stages as planner
from laminar.query.job import SqlJob
from laminar.query.memory import Memory
from laminar.query.planning import plan_query
from laminar.query.script import Session
from tests.batch.thread_host import run_on_threads
from tests.query.mechanisms import mechanisms


class Outcome(NamedTuple):
    table: pa.Table
    stages: list
    sizes: list
    notes: tuple
    spilled_bytes: int
    faults: frozenset | None
    mechanisms: set


def without_memory(monkeypatch):
    """Every output spills, no build side is broadcast, and every sort has ranges.

    Every partition is a task. It also counts as hot, so its joins are swapped and split.
    """
    for share in ("buffer_bytes", "task_bytes", "broadcast_bytes", "build_bytes"):
        monkeypatch.setattr(Memory, share, 0)
    monkeypatch.setattr(planner, "SINGLE_SORT_BYTES", 0)


def run(
    text,
    inputs,
    workers=3,
    params=None,
    time_zone=None,
    udfs=(),
    host=None,
    partitions=None,
    threads=1,
    reading=None,
    shuffle_store=None,
    **options,
):
    sources = {name: (str(path),) for name, path in inputs.items()}
    with ExitStack() as stack:
        spec = JobSpec.of_named(
            make_named_inputs(sources, reading or InputOptions(), **options),
            partitions or 2 * workers + 1,
            WorkerSize(workers, threads, 1 << 30),
            out=stack.enter_context(temporary_folder()),
            process=ProcessOptions(shuffle_store=shuffle_store),
        )
        session, cache = Session.of(params, time_zone), InputCache()
        job = SqlJob.of(text, spec, writes_files=False, functions=tuple(udfs), session=session)
        plan, divided, runs = plan_query(job, cache), program._Execution._build_stage, {}

        def recorded(self, stage):
            runs.setdefault(self, {})[stage.number] = stage, (result := divided(self, stage))
            return result

        with (
            patch.object(program._Execution, "_build_stage", recorded),
            patch.object(task_sizes, "FETCH_BYTES", 0),  # tiny tables have several tasks too
        ):
            query = program.QueryProgram(job, plan, cache, False)
            summary = anyio.run(run_on_threads, query, None, host)
        table = read_result(Path(spec.out), stack).read_all()
    _, last = runs.popitem()  # misplaced rows make a query start again
    stages, added = map(list, zip(*map(last.get, sorted(last)), strict=True))
    released = sorted(number for stage in stages for number in stage.releases)
    if len(stages) == stages[-1].number:  # the result need not wait for a stage that it ignores
        assert released == [stage.number for stage in stages[:-1]]
    measured = summary.stages, summary.notes, summary.bytes_spilled
    return Outcome(table, stages, *measured, plan.faults, mechanisms(stages, added))


def datafusion_alone(text, inputs, partitions=1):
    context = SessionContext(SessionConfig().with_target_partitions(partitions))
    for name, path in inputs.items():
        context.register_parquet(name, str(path))
    return context.sql(text).to_arrow_table()


def duckdb_alone(text, inputs):
    with duckdb.connect() as connection:
        connection.sql("set default_null_order = 'nulls_last_on_asc_first_on_desc'")
        connection.sql("set timezone = 'UTC'")
        for name, path in inputs.items():
            rows = connection.read_parquet(f"{path}/*")
            # DuckDB also skips NaN by the statistics of a file.
            has_floats = {"DOUBLE", "FLOAT"} & set(map(str, rows.types))
            (rows.create if has_floats else rows.create_view)(name)
        return connection.sql(text).to_arrow_table()


def assert_same(found, expected, *, ordered, tolerance=1e-9):
    """Values are compared, not their types. Floating-point sums depend on their order."""
    left, right = (rows_of(table, ordered=ordered) for table in (found, expected))
    assert len(left) == len(right), (len(left), len(right))
    for ours, theirs in zip(left, right, strict=True):
        assert _close(ours, theirs, tolerance), (ours, theirs)


def rows_of(table, *, ordered=True):
    rows = list(zip(*(map(_plain, column.to_pylist()) for column in table.columns), strict=True))
    return rows if ordered else sorted(rows, key=_sort_key)


def _plain(value):
    if isinstance(value, pa.MonthDayNano):
        days = 30 * value.months + value.days
        return datetime.timedelta(days, microseconds=value.nanoseconds // 1000)
    if isinstance(value, datetime.timedelta):
        return datetime.timedelta(value.days, value.seconds, value.microseconds)
    if isinstance(value, datetime.datetime):
        return (value.astimezone(datetime.UTC) if value.tzinfo else value).isoformat()
    if isinstance(value, list | tuple | dict):
        return tuple(map(_plain, value.values() if isinstance(value, dict) else value))
    return value


def _sort_key(value):
    if isinstance(value, tuple):
        return str(list(map(_sort_key, value)))
    if isinstance(value, int | float | Decimal):
        return f"{round(float(value), 4) + 0.0:.4f}"
    return repr(value)


def _close(a, b, tolerance):
    if isinstance(a, tuple) and isinstance(b, tuple):
        return len(a) == len(b) and all(_close(*it, tolerance) for it in zip(a, b, strict=True))
    if a == b or a is None or b is None or not {type(a), type(b)} & {float, Decimal}:
        return a == b
    return repr(a) == repr(b) or math.isclose(a, b, rel_tol=1e-9, abs_tol=tolerance)
