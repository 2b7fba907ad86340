"""What is checked before a job runs, and whole runs with real workers."""

import re
import signal
import sqlite3
import sys
import threading
import traceback
from contextlib import closing
from pathlib import Path

import anyio
import cloudpickle
import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, CorruptObjectError, InputError, JobError, OutputError
from laminar.flow.control.preparation import prepared
from laminar.storage.local.folder_store import FolderStore
from laminar.support.threads import run_in_thread


@pytest.fixture
def numbers(tmp_path):
    """A file of 20,000 numbers below 100."""
    table = pa.table({"n": np.random.default_rng(1).integers(0, 100, 20_000)})
    (tmp_path / "in").mkdir()
    pq.write_table(table, tmp_path / "in" / "a.parquet", row_group_size=1_000)
    return tmp_path


def counting(folder: Path, **aggregates: object) -> flow.Job:
    keyed = flow.read(flow.files(folder / "in")).key_by("n").at_end()
    return keyed.aggregate(**(aggregates or {"count": "count"})).write(flow.parquet(folder / "out"))


def test_a_finished_job_does_not_run_again(numbers):
    first = flow.run(counting(numbers), workers=2, store=numbers / "state", on_event=print)
    assert (first.rows_read, first.rows_written, first.restarts) == (20_000, 100, 0)
    made = f"select * from '{numbers}/out/*.parquet'"
    answer = f"select n, count(*) from '{numbers}/in/*.parquet' group by 1"
    assert duckdb.sql(f"{answer} except all {made}").fetchall() == []
    events = []
    again = flow.run(counting(numbers), workers=2, store=numbers / "state", on_event=events.append)
    assert again is None
    assert "has already finished" in events[0]
    stored = {path: path.read_bytes() for path in numbers.rglob("*") if path.is_file()}
    totals = flow.read(flow.files(numbers / "in")).key_by("n").at_end()
    moved = totals.aggregate(count="count").write(flow.parquet(numbers / "new"))
    for changed in (moved, counting(numbers, count="count", sum=("n", "sum"))):
        with pytest.raises(ConfigError, match="has already finished, and has changed since"):
            flow.run(changed, store=numbers / "state")
    assert not (numbers / "new").exists()
    assert stored == {path: path.read_bytes() for path in numbers.rglob("*") if path.is_file()}
    with pytest.raises(ConfigError, match="changed since its checkpoint"):
        flow.run(counting(numbers, sum=("n", "sum")), workers=2, store=numbers / "state")
    pq.write_table(pa.table({"n": [1]}), numbers / "in" / "b.parquet")
    with pytest.raises(InputError, match=r"b\.parquet is new"):
        flow.run(counting(numbers), workers=2, store=numbers / "state")


def test_an_error_in_a_user_function_fails_the_job_with_its_traceback(numbers):
    def broken(batch):
        return batch.append_column("half", pc.divide(batch["n"], 0))

    events = []
    job = flow.read(flow.files(numbers / "in")).map(broken).write(flow.parquet(numbers / "out"))
    with pytest.raises(JobError, match="divide by zero"):
        flow.run(job, workers=1, store=numbers / "state", on_event=events.append)
    assert re.search(r"^(\[.+\] )Traceback .*\n\1 .*in broken", "\n".join(events), re.MULTILINE)
    assert list((numbers / "out").glob("*.parquet")) == []


def prepare(folder: Path, job: flow.Job, *, resuming: bool) -> None:
    prepared(job, FolderStore(folder / "state"), "job", resuming=resuming)


def test_a_job_resumes_unchanged_but_not_with_a_replaced_aggregate(numbers):
    prepare(numbers, counting(numbers), resuming=False)
    prepare(numbers, counting(numbers), resuming=True)
    with pytest.raises(
        ConfigError, match=r"changed since its checkpoint: aggregate.*count.* was replaced"
    ):
        prepare(numbers, counting(numbers, sum=("n", "sum")), resuming=True)


@pytest.mark.parametrize("content", [b"", b"[]", b'{"format": 2}'])
def test_a_damaged_plan_is_named(numbers, content):
    prepare(numbers, counting(numbers), resuming=False)
    (numbers / "state/job/plan").write_bytes(content)
    with pytest.raises(CorruptObjectError, match="state/job/plan is truncated or corrupt"):
        prepare(numbers, counting(numbers), resuming=True)


def test_changed_inputs_are_named(numbers):
    prepare(numbers, counting(numbers), resuming=False)
    other = numbers / "in" / "b.parquet"
    pq.write_table(pa.table({"n": [1]}), other)
    with pytest.raises(InputError, match=r"b\.parquet is new"):
        prepare(numbers, counting(numbers), resuming=True)
    other.rename(numbers / "in" / "a.parquet")
    with pytest.raises(InputError, match=r"a\.parquet changed"):
        prepare(numbers, counting(numbers), resuming=True)


def test_a_job_without_a_checkpoint_may_change(numbers):
    prepare(numbers, counting(numbers), resuming=False)
    prepare(numbers, counting(numbers, sum=("n", "sum")), resuming=False)


def test_an_unpicklable_function_is_refused_before_the_job_starts(numbers):
    lock = threading.Lock()
    rows = flow.read(flow.files(numbers / "in")).filter(lambda batch: lock and pc.field("n") > 0)
    with pytest.raises(ConfigError, match=r"cannot be sent to workers: .*lock.*Create connections"):
        flow.run(rows.write(flow.parquet(numbers / "out")), workers=1, store=numbers / "state")


def test_an_output_folder_that_is_in_use_is_refused(numbers):
    (numbers / "out").mkdir()
    (numbers / "out" / "precious").touch()
    with pytest.raises(OutputError, match="is not empty"):
        flow.run(counting(numbers), store=numbers / "state")


@pytest.mark.parametrize("workers", [0, 1000])
def test_an_invalid_worker_count_is_refused(numbers, workers):
    with pytest.raises(ConfigError, match="workers must be between"):
        flow.run(counting(numbers), workers=workers, store=numbers / "state")


async def test_a_job_can_be_run_inside_a_running_event_loop():
    async def name():
        return anyio.get_current_task().name

    assert run_in_thread(name)


def test_a_failure_outside_an_event_loop_has_no_unrelated_context():
    async def fail():
        raise JobError("no luck")

    with pytest.raises(JobError) as caught:
        run_in_thread(fail)
    assert caught.value.__context__ is None


@pytest.mark.slow
def test_an_interrupt_is_raised_without_the_traceback_of_the_job(numbers):
    def interrupt(_):
        if not interrupted:
            interrupted.append(True)
            signal.raise_signal(signal.SIGINT)

    interrupted = []
    job = flow.read(flow.folder(numbers / "in")).write(flow.parquet(numbers / "out"))
    with pytest.raises(KeyboardInterrupt) as caught:
        flow.run(job, workers=1, store=numbers / "state", on_progress=interrupt)
    printed = "".join(traceback.format_exception(caught.value))
    assert printed.count("File ") == 6  # this test, flow.run with its decorators, and JobRun


class Table:
    """A database sink whose commits are idempotent."""

    kind = "table"

    def __init__(self, path):
        self.path = path

    def planned(self, *, resuming):
        with closing(sqlite3.connect(self.path)) as database, database:
            database.execute("create table if not exists done (name text primary key)")
            database.execute("create table if not exists numbers (n int, count int)")
        return self

    def begin(self, epoch, name):
        return Rows(name)

    def commit(self, prepared):
        with closing(sqlite3.connect(self.path, timeout=30)) as database, database:
            for name, rows in prepared:
                if database.execute("insert or ignore into done values (?)", [name]).rowcount:
                    database.executemany("insert into numbers values (?, ?)", rows)

    def abandon(self, epoch, prepared):
        """Nothing to do: prepared rows exist only in the checkpoints."""


class Rows:
    def __init__(self, name):
        self.name, self.rows = name, []

    def write(self, batch):
        self.rows += [list(row.values()) for row in batch.to_pylist()]

    def prepare(self):
        return [self.name, self.rows] if self.rows else None


@pytest.mark.slow
def test_a_database_sink_commits_the_rows_of_each_job_once(numbers):
    cloudpickle.register_pickle_by_value(sys.modules[__name__])
    source = flow.files(numbers / "in")
    keyed = flow.read(source).key_by("n").at_end()
    job = keyed.aggregate(count="count").write(Table(numbers / "db"))
    for store in ("state", "second"):  # transaction names must differ between the jobs
        flow.run(job, workers=2, store=numbers / store, on_event=print)
    with closing(sqlite3.connect(numbers / "db")) as database:
        found = database.execute("select count(*), sum(count) from numbers").fetchall()
    assert found == [(2 * 100, 2 * 20_000)]


def test_checkpoints_leave_no_folders_behind(numbers):
    """Retention deletes files only: a folder for each checkpoint would stay for ever."""
    counts = flow.read(flow.files(numbers / "in")).key_by("n").aggregate(count="count")
    flow.run(counts.write(flow.parquet(numbers / "out")), workers=1, store=numbers / "state")
    made = list((numbers / "state/job").rglob("*"))
    assert sorted(path.name for path in made if path.is_dir()) == ["log", "state"]
