"""A job ends at an interrupt or at ``Context.cancel``, publishes nothing, and leaves nothing."""

import os
import random
import sqlite3
import threading
import time
from functools import partial
from itertools import count
from pathlib import Path

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import JobCancelledError, flow
from laminar.batch.output import publisher
from laminar.context.runner import JobRunner
from laminar.io.write import temporary_folder
from laminar.query import planning
from laminar.query.engine import Engine
from laminar.support import threads
from tests.embedding.signals import INTERRUPTS, interrupt, interrupted_by

ROWS = pa.table({"k": range(100)})


@pytest.fixture(scope="module")
def context():
    with laminar.Context({"t": ROWS}, workers=1) as context:
        context.sql("create view doubled as select 2 * k as k from t")
        yield context


@pytest.fixture
def source(tmp_path):
    pq.write_table(ROWS, tmp_path / "t.parquet")
    return tmp_path / "t.parquet"


def assert_unchanged(context):
    assert context.sql("show tables").read_all()["table_name"].to_pylist() == ["doubled", "t"]
    assert context.sql("select sum(k) as s from doubled").read_all()["s"].to_pylist() == [9900]


def hanging_function(marker, then):
    """A function that never returns. Once a worker calls it, a thread here calls ``then``."""
    os.mkfifo(marker)
    threading.Thread(target=lambda: (marker.read_bytes(), then()), daemon=True).start()

    def hang(t):
        if not isinstance(t, pa.RecordBatch) or len(t):
            Path(marker).write_bytes(b"")
            time.sleep(3600)
        return t

    return hang


@pytest.mark.slow
def test_cancel_ends_a_running_function_and_keeps_the_context(context, tmp_path):
    context.cancel()  # no call runs, so it has no effect
    hang = hanging_function(tmp_path / "marker", context.cancel)
    with pytest.raises(JobCancelledError, match=r"context\.cancel\(\)"):
        context.map_partitions(hang, ["t"], by="k", partitions=1, out=tmp_path / "out")
    assert os.listdir(tmp_path) == ["marker"]
    assert_unchanged(context)


def test_cancel_does_not_wait_for_the_planner_and_undoes_the_earlier_statements(
    context, monkeypatch
):
    may_continue, plan_query = threading.Event(), planning.plan_query

    def plan_slowly(*arguments):
        context.cancel()
        may_continue.wait(30)
        return plan_query(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(threads, "ABANDON_S", 0.01)
        patch.setattr(planning, "plan_query", plan_slowly)
        with pytest.raises(JobCancelledError):
            context.sql("drop view doubled; create view other as select * from t")
        assert not may_continue.is_set()
    may_continue.set()
    assert_unchanged(context)


@pytest.mark.slow
def test_cancel_ends_a_call_that_waits_for_the_planner_of_a_cancelled_one(context, monkeypatch):
    may_continue, plan_query = threading.Event(), planning.plan_query
    call_exclusively = laminar.Context._call_exclusively

    def plan_slowly(*arguments):
        context.cancel()
        may_continue.wait(30)
        return plan_query(*arguments)

    def cancel_before_the_lock(*arguments):
        context.cancel()
        return call_exclusively(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(threads, "ABANDON_S", 0.01)
        patch.setattr(planning, "plan_query", plan_slowly)
        for _ in range(2):
            with pytest.raises(JobCancelledError):
                context.sql("select * from t")
            patch.setattr(laminar.Context, "_call_exclusively", cancel_before_the_lock)
            patch.setattr(planning, "plan_query", plan_query)
    may_continue.set()
    assert_unchanged(context)


@pytest.mark.slow
@pytest.mark.parametrize("statements", [1, 3])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_script_that_is_stopped_after_a_job_changes_no_table(
    context, monkeypatch, statements, is_interrupted
):
    def stop_afterwards(runner, *arguments):
        summary = run_query(runner, *arguments)
        caller, is_cancelled = runner.pools.caller, threading.Event()
        caller.on_cancel = is_cancelled.set
        (interrupt if is_interrupted else context.cancel)()
        assert is_cancelled.wait(30)
        return summary

    run_query = JobRunner.run_query
    script = ["create table never as select * from t", "drop view doubled", "drop table t"]
    error = interrupted_by(INTERRUPTS[0]()) if is_interrupted else pytest.raises(JobCancelledError)
    with monkeypatch.context() as patch, error:
        patch.setattr(JobRunner, "run_query", stop_afterwards)
        context.sql(";".join(script[:statements]))
    assert_unchanged(context)


def test_a_call_that_is_cancelled_while_it_publishes_returns_its_result(
    context, tmp_path, monkeypatch
):
    def publish_after_cancel(self, *arguments):
        context.cancel()
        return publish(self, *arguments)

    publish = publisher.TaskOutput.publish
    monkeypatch.setattr(publisher.TaskOutput, "publish", publish_after_cancel)
    assert context.sql("select * from t", out=tmp_path / "out").rows == 100
    assert pq.read_table(tmp_path / "out").sort_by("k") == ROWS


@pytest.mark.slow
def test_cancel_leaves_the_call_that_waits_for_its_turn(context, tmp_path):
    def cancel_with_another_call_waiting():
        waiting.start()
        context.cancel()

    results = []
    waiting = threading.Thread(target=lambda: results.append(context.sql("select * from t")))
    hang = hanging_function(tmp_path / "marker", cancel_with_another_call_waiting)
    with pytest.raises(JobCancelledError):
        context.map_partitions(hang, ["t"], by="k", partitions=1, into="never")
    waiting.join()
    assert results[0].read_all().sort_by("k") == ROWS
    assert_unchanged(context)


@pytest.mark.slow
@pytest.mark.parametrize("make_error", INTERRUPTS)
def test_the_planner_does_not_take_an_interrupt_for_its_own_failure(
    context, make_error, monkeypatch, caplog
):
    """It would fall back to running the query in one task."""

    def interrupt_once(engine, plan):
        patch.undo()
        interrupt()
        return engine.schema_of(plan)

    with monkeypatch.context() as patch, interrupted_by(make_error()):
        patch.setattr(Engine, "schema_of", interrupt_once)
        context.sql("create table never as select k % 7 as r, count(*) as n from t group by 1")
    assert_unchanged(context)
    assert not caplog.records


@pytest.mark.nightly
def test_an_interrupt_at_any_moment_of_a_query_reaches_the_caller(context):
    def query():
        rows = context.sql("select k % 7 as r, count(*) as n from t group by 1 order by 1")
        assert rows.read_all()["n"].to_pylist() == [15, 15, 14, 14, 14, 14, 14]

    began = time.monotonic()
    query()
    duration_s = time.monotonic() - began
    for seed in range(300):
        timer = threading.Timer(random.Random(seed).uniform(0.01, duration_s + 0.01), interrupt)
        with interrupted_by(INTERRUPTS[seed % len(INTERRUPTS)]()):
            timer.start()
            for _ in range(100):
                query()
        timer.join()
    assert_unchanged(context)


@pytest.mark.parametrize("make_error", INTERRUPTS[:2])
def test_an_interrupted_reader_still_deletes_its_result(context, make_error, tmp_path, monkeypatch):
    def close_and_interrupt(descriptor):
        patch.undo()
        os.close(descriptor)
        interrupt()

    monkeypatch.setattr(temporary_folder, "temporary_place", lambda: str(tmp_path))
    result = context.sql("select * from t")
    assert len(os.listdir(tmp_path)) == 1
    with monkeypatch.context() as patch, interrupted_by(make_error()):
        patch.setattr(os, "close", close_and_interrupt)
        result.read_all()
    assert os.listdir(tmp_path) == []


def endless_reader(at_third_batch):
    def batches():
        for number in count():
            if number == 3:
                at_third_batch()
            yield from ROWS.to_batches()

    return pa.RecordBatchReader.from_batches(ROWS.schema, batches())


def test_cancel_ends_the_staging_of_an_endless_input(context):
    with pytest.raises(JobCancelledError):
        context.register("endless", endless_reader(context.cancel))
    assert_unchanged(context)


@pytest.mark.parametrize("make_error", INTERRUPTS)
def test_an_interrupt_in_the_reader_of_an_input_reaches_the_caller(context, make_error, tmp_path):
    with interrupted_by(make_error()):
        context.sql("select * from endless", {"endless": endless_reader(interrupt)})
    with interrupted_by(make_error()):
        laminar.run_shuffle(endless_reader(interrupt), by="k", out=tmp_path / "out")
    assert os.listdir(tmp_path) == []


def map_partitions(source, out):
    hang = hanging_function(out.with_name("marker"), interrupt)
    laminar.map_partitions(hang, {"t": source}, by="k", partitions=1, out=out, workers=1)


def run_stream(source, out):
    rows = flow.read(flow.files(source)).map(hanging_function(out.with_name("marker"), interrupt))
    flow.run(rows.write(flow.parquet(out)), workers=1, store=out.with_name("state"))


def run_shuffle(source, out):
    def interrupt_once(_):
        if not progress:
            interrupt()
        progress.append(None)

    progress = []
    laminar.run_shuffle(source, by="k", out=out, workers=1, on_progress=interrupt_once)


@pytest.mark.slow
@pytest.mark.parametrize("run", [map_partitions, run_stream, run_shuffle])
@pytest.mark.parametrize(
    "make_error",
    [INTERRUPTS[0], *(pytest.param(make, marks=pytest.mark.nightly) for make in INTERRUPTS[1:])],
)
def test_an_interrupted_job_publishes_nothing_and_stops_its_workers(run, make_error, source):
    def workers():
        children = psutil.Process().children()
        return {child.pid for child in children if os.getsid(child.pid) == child.pid}

    before, threads_before = workers(), set(threading.enumerate())
    with interrupted_by(make_error()):
        run(source, source.with_name("out"))
    assert not list(source.with_name("out").glob("[!._]*"))
    assert workers() == before
    started = set(threading.enumerate()) - threads_before
    for thread in started:
        thread.join(20)
    assert not [thread for thread in started if thread.is_alive()]


@pytest.mark.slow
def test_the_callbacks_of_a_stream_run_in_the_calling_thread(source, tmp_path):
    database = sqlite3.connect(":memory:")  # which other threads may not use
    database.execute("create table calls (kind)")

    def record(kind, _):
        database.execute("insert into calls values (?)", [kind])

    flow.run(
        flow.read(flow.files(source)).write(flow.parquet(tmp_path / "out")),
        workers=1,
        store=tmp_path / "state",
        on_progress=partial(record, "progress"),
        on_event=partial(record, "event"),
    )
    assert set(database.execute("select kind from calls")) == {("progress",), ("event",)}
    database.close()
