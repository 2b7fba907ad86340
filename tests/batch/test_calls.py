"""Calls of users' functions that raise, hang or stand out, on worker processes."""

import fcntl
import os
import random
import re
import signal
import subprocess
import time
from collections import Counter

import datafusion
import pyarrow as pa
import pytest

import laminar
from laminar.batch.driver import call_policy
from laminar.batch.driver.call_policy import RunningCall
from laminar.batch.scheduling.stages import TaskId
from laminar.errors import ColumnTypeError, ConfigError, FunctionError, QueryError
from tests.batch.test_faults import IDS, marks

__all__ = ["marks"]


@pytest.fixture(scope="module")
def context(numbers):
    with laminar.Context(numbers, workers=1, memory_limit_bytes=64 << 20) as context:
        yield context


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(call_policy, "BACKOFF_S", (0.001, 0.001))


@pytest.fixture
def calls(tmp_path):
    class Calls:
        def add(self, key=0):
            """Returns how often it was called with this key."""
            with (tmp_path / "calls").open("a") as file:
                print(key, file=file)
            return self.counts()[key]

        def counts(self):
            return Counter(map(int, (tmp_path / "calls").read_text().split()))

    return Calls()


def ids(reader):
    return sorted(reader.read_all()["id"].to_pylist())


def as_udf(function):
    return [datafusion.udf(function, [pa.int64()], pa.int64(), "volatile", "enrich")]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_only_the_call_that_raised_is_repeated_and_its_partial_result_is_dropped(
    context, calls, seed, caplog
):
    def failures(key):
        return random.Random(key + seed).choice([0, 0, 0, 1, 2])

    def flaky(t):
        rows = t.read_all()
        yield rows[:1]
        if calls.add(key := min(rows["id"].to_pylist())) <= failures(key):
            raise ConnectionResetError("the database is restarting")
        yield rows[1:]

    assert ids(context.map_partitions(flaky, by="id", partitions=64, retries=2)) == IDS
    counts = calls.counts()
    assert counts == {key: 1 + failures(key) for key in counts}
    assert caplog.text.count("ConnectionResetError: the database") == counts.total() - 64 > 0


@pytest.mark.parametrize(
    ("options", "attempts"),
    [
        ({}, 1),
        ({"idempotent": True}, 4),
        ({"idempotent": True, "retries": 0}, 1),
        ({"retries": 1}, 2),
    ],
)
@pytest.mark.slow
def test_the_last_error_has_its_partition_and_traceback(context, calls, options, attempts):
    def broken(t):
        raise ValueError(f"call {calls.add()}")

    with pytest.raises(
        FunctionError, match=rf"(?s)partition 0:.*broken\n.*ValueError: call {attempts}$"
    ):
        context.map_partitions(broken, by="id", partitions=1, **options)


def test_pauses_double_up_to_a_minute(monkeypatch):
    monkeypatch.undo()
    policy = call_policy.CallPolicy(9, None, 1, random.Random(0))
    for longest in (1, 2, 4, 8, 16, 32, 60, 60, 60):
        assert longest / 2 <= policy.record_failure(TaskId(1, 0), 0)[1] <= longest
    assert policy.record_failure(TaskId(1, 0), 0) == (10, None)


@pytest.mark.slow
def test_a_query_retries_the_errors_of_its_functions_and_no_others(context, calls, caplog):
    def flaky(values):
        if calls.add() <= 3:
            raise ConnectionResetError
        return values

    query, options = "select enrich(max(id)) as id from t", {"udfs": as_udf(flaky), "retries": 1}
    with pytest.raises(QueryError, match=r"(?s)after 2 attempts, task 0 of stage \d.*flaky"):
        context.sql(query, **options)
    assert ids(context.sql(query, **options)) == [3999]
    caplog.clear()
    with pytest.raises(QueryError, match="zero"):
        context.sql("select enrich(id) / (id - id) from t", **options)
    assert not caplog.text


@pytest.mark.slow
def test_an_aggregate_function_is_retried(context, marks):
    class Count(datafusion.Accumulator):
        rows = 0

        def update(self, values):
            if marks.take("raised"):
                raise ConnectionResetError("restarting")
            self.rows += len(values)

        def merge(self, states):
            self.rows += sum(states[0].to_pylist())

        def state(self):
            return [self.evaluate()]

        def evaluate(self):
            return pa.scalar(self.rows)

    tally = datafusion.udaf(Count, pa.int64(), pa.int64(), [pa.int64()], "stable", "tally")
    assert ids(context.sql("select tally(id) as id from t", udfs=[tally], retries=1)) == [4000]


@pytest.mark.parametrize("kind", ["map", "sql"])
@pytest.mark.slow
def test_a_call_that_hangs_is_ended_with_its_stack(context, kind):
    def hanging(t):
        time.sleep(600)

    run = {
        "map": lambda: context.map_partitions(hanging, by="id", partitions=1, task_timeout_s=0.3),
        "sql": lambda: context.sql(
            "select enrich(id) from t", udfs=as_udf(hanging), task_timeout_s=0.3
        ),
    }
    message = r"(?s)(partition 0|calls enrich,) timed out after 0.3 s.*line \d+, in \S*hanging"
    with pytest.raises(FunctionError, match=message):
        run[kind]()


@pytest.mark.slow
def test_a_timeout_ends_the_child_processes_of_the_call(context, marks, tmp_path):
    def locking(t):
        with (tmp_path / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # held for as long as the child lives
            if marks.take("stuck"):
                subprocess.run(["sleep", "60"], stdout=lock, check=True)
        return t

    options = {"by": "id", "partitions": 1, "retries": 3, "task_timeout_s": 1}
    assert ids(context.map_partitions(locking, **options)) == IDS


@pytest.mark.slow
def test_a_call_that_holds_the_interpreter_lock_is_ended_and_retried(context, marks, monkeypatch):
    def stuck_once(t):
        if marks.take("stuck"):
            re.fullmatch("(a+)+b", "a" * 99)
        return t

    monkeypatch.setattr(call_policy, "SILENT_GRACE_S", 0)
    options = {"by": "id", "partitions": 2, "retries": 3, "task_timeout_s": 1}
    assert ids(context.map_partitions(stuck_once, **options)) == IDS


@pytest.mark.slow
@pytest.mark.parametrize(
    ("megabytes", "text"), [(0, "is slow"), (400, "far above the memory limit")]
)
def test_a_call_that_stands_out_is_logged_while_it_runs(
    context, calls, marks, monkeypatch, caplog, megabytes, text
):
    def enrich(t):
        if calls.add() == 4:
            held = b"x" * (megabytes << 20)
            assert marks.wait("logged"), len(held)
        return t

    def release(_):
        if text in caplog.text and "marks.wait" in caplog.text:
            marks.take("logged")

    monkeypatch.setattr(call_policy, "SLOW_MIN_S", 0)
    assert ids(context.map_partitions(enrich, by="id", partitions=4, on_progress=release)) == IDS
    assert re.search(
        rf"the call of enrich on partition \d .*{text}.*\n.*in .*enrich\n", caplog.text
    )


def test_calls_that_are_all_slow_do_not_stand_out():
    policy, task = call_policy.CallPolicy(0, None, 1 << 30, random.Random(0)), TaskId(1, 0)
    assert not list(policy.warnings(task, RunningCall(0, 200), 1 << 30))
    policy.record_duration(task, 200)
    assert [
        len(list(policy.warnings(task, RunningCall(1, age), 0))) for age in (900, 2000, 3000)
    ] == [0, 1, 0]


@pytest.mark.slow
def test_a_loss_is_logged_although_the_job_then_fails(context, marks, caplog):
    def doomed(t):
        if marks.take("killed"):
            os.kill(os.getpid(), signal.SIGKILL)
        raise ValueError

    with pytest.raises(FunctionError):
        context.map_partitions(doomed, by="id", partitions=1)
    assert "was killed by SIGKILL" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sql", "map", "shuffle"])
def test_an_exception_in_on_progress_reaches_the_caller_as_itself(context, numbers, tmp_path, kind):
    def fail(snapshot):
        if snapshot.phase == phase:
            raise error

    options = {"out": tmp_path / "out", "on_progress": fail}
    run = {
        "sql": lambda: context.sql("select * from t", **options),
        "map": lambda: context.map_partitions(lambda t: t, by="id", **options),
        "shuffle": lambda: laminar.run_shuffle(numbers["t"], by="id", workers=1, **options),
    }
    errors = KeyboardInterrupt(), SystemExit(3), StopIteration(), ColumnTypeError("mine")
    for phase, error in zip(("publishing", "starting") * 2, errors, strict=True):  # noqa: B007
        with pytest.raises(type(error)) as raised:
            run[kind]()
        assert raised.value is error
        assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("retries", value) for value in (-1, 1.5, "3", True)),
        *(("task_timeout_s", value) for value in (0, float("nan"), "5")),
        *(("report", value) for value in (True, "t.parquet", "s3://b/r.html", "/no/where/r.html")),
        ("dashboard", 8787),
        ("resume", True),
    ],
)
def test_invalid_options_are_refused(context, name, value):
    with pytest.raises(ConfigError, match=name):
        context.map_partitions(lambda t: t, by="id", **{name: value})
