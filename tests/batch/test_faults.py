"""Functions on worker processes that crash, are slow, or receive SIGTERM."""

import os
import signal
import time
from contextlib import suppress

import pyarrow.dataset as ds
import pytest

import laminar
from laminar.batch.driver import pool
from laminar.batch.scheduling.durations import SLOW_MIN_S
from laminar.errors import OutputError, WorkerError
from laminar.hosting.supervisor import Timeouts
from tests.repartition.worker_hooks import worker_hook

IDS = list(range(4000))


def ids_in(folder):
    return sorted(ds.dataset(folder).to_table()["id"].to_pylist())


@pytest.fixture
def marks(tmp_path):
    """Signals between the processes of a test."""

    class Marks:
        def take(self, name):
            """Whether the caller is the first to set it."""
            with suppress(FileExistsError):
                (tmp_path / name).touch(exist_ok=False)
                return True
            return False

        def wait(self, name, seconds=60):
            deadline = time.monotonic() + seconds
            while not (is_set := (tmp_path / name).exists()) and time.monotonic() < deadline:
                time.sleep(0.005)
            return is_set

    return Marks()


@pytest.mark.slow
def test_a_task_that_keeps_killing_its_worker_is_named(numbers, tmp_path):
    def crash(t):
        rows = t.read_all()
        if 0 in rows["id"].to_pylist():
            os.kill(os.getpid(), signal.SIGKILL)
        return rows

    message = r"SIGKILL.*; 4 workers in a row died while computing partition \d"
    with pytest.raises(WorkerError, match=message):
        laminar.map_partitions(crash, numbers, by="id", out=tmp_path / "out", workers=2)
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_any_number_of_losses_is_survived_while_the_job_advances(numbers, tmp_path, marks):
    def die_once(t):
        rows = t.read_all()
        if marks.take(str(min(rows["id"].to_pylist()))):
            os.kill(os.getpid(), signal.SIGKILL)
        return rows

    out = tmp_path / "out"
    summary = laminar.map_partitions(die_once, numbers, by="id", out=out, workers=1, partitions=12)
    assert ids_in(out) == IDS
    assert summary.notes[-1].startswith("12 workers were lost")


@pytest.mark.slow
def test_after_sigterm_the_outputs_move_and_no_task_runs_again(numbers, tmp_path, marks):
    def terminate_first(t):
        if marks.take("terminated"):
            os.kill(os.getpid(), signal.SIGTERM)
        marks.wait("handed over", 0.1)  # not for long: the worker leaves after the earlier readers
        return t

    def watch(snapshot):
        if any("received SIGTERM, and has handed over" in event for event in snapshot.losses):
            marks.take("handed over")

    options = {"by": "id", "out": tmp_path / "out", "workers": 2, "partitions": 200}
    summary = laminar.map_partitions(terminate_first, numbers, on_progress=watch, **options)
    assert ids_in(tmp_path / "out") == IDS
    assert marks.wait("handed over", 0)
    assert summary.retries == 0


@pytest.mark.slow
def test_a_job_goes_on_after_sigterm_to_its_only_worker(numbers, tmp_path, marks):
    def terminate_first(t):
        if marks.take("terminated"):
            os.kill(os.getpid(), signal.SIGTERM)
        marks.wait("replaced", 0.1)
        return t

    def watch(snapshot):
        if snapshot.losses:
            marks.take("replaced")

    options = {"by": "id", "out": tmp_path / "out", "workers": 1, "partitions": 50}
    summary = laminar.map_partitions(terminate_first, numbers, on_progress=watch, **options)
    assert ids_in(tmp_path / "out") == IDS
    assert "received SIGTERM, and no other worker could take its outputs" in summary.notes[0]


@pytest.mark.slow
def test_a_frozen_worker_is_replaced(numbers, tmp_path, marks, monkeypatch):
    monkeypatch.setattr(pool, "TIMEOUTS", Timeouts(0.25, warning_s=1.0, kill_s=3.0))

    def freeze_first(t):
        if marks.take("frozen"):
            os.kill(os.getpid(), signal.SIGSTOP)
        return t

    out, shown = tmp_path / "out", []
    laminar.map_partitions(
        freeze_first, numbers, by="id", out=out, workers=2, on_progress=shown.append
    )
    assert ids_in(out) == IDS
    assert any("has been unresponsive for 3 s" in loss for loss in shown[-1].losses)


@pytest.mark.slow
def test_a_full_output_disk_fails_the_job_at_once(numbers, tmp_path):
    full = """
import errno, os
import pyarrow.parquet as pq
def refuse(*_, **__):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
pq.ParquetWriter.write_table = pq.ParquetWriter.write_batch = refuse
"""
    shown = []
    options = {"by": "id", "out": tmp_path / "out", "workers": 2, "on_progress": shown.append}
    with worker_hook(full), pytest.raises(OutputError, match="No space left on device"):
        laminar.map_partitions(lambda t: t, numbers, **options)
    assert not any(attempt.is_retry for snapshot in shown for attempt in snapshot.attempts)
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_a_slow_call_runs_once_unless_it_is_idempotent(numbers, tmp_path, marks):
    def slow_first(t):
        if marks.take("slow"):
            assert marks.wait("others finished")
            time.sleep(3 * SLOW_MIN_S)
        return t

    def watch(snapshot):
        if snapshot.computed == (7, 8):
            marks.take("others finished")

    options = {"by": "id", "out": tmp_path / "out", "workers": 2, "partitions": 8}
    summary = laminar.map_partitions(slow_first, numbers, on_progress=watch, **options)
    assert summary.retries == 0
    assert ids_in(tmp_path / "out") == IDS


@pytest.mark.slow
def test_the_attempt_that_loses_publishes_nothing(numbers, tmp_path, marks):
    def slow_first(t):
        rows, is_slow = t.read_all(), marks.take("slow")
        try:
            yield rows[:10]
            if is_slow:
                assert marks.wait("published")
            yield rows[10:]
        finally:
            if is_slow:
                marks.take("ended")

    out = tmp_path / "out"
    with laminar.Context(numbers, workers=2) as context:
        summary = context.map_partitions(
            slow_first, by="id", out=out, partitions=8, idempotent=True
        )
        published = sorted(os.listdir(out))
        marks.take("published")
        assert marks.wait("ended")
    assert summary.retries >= 1
    assert sorted(os.listdir(out)) == published
    assert len(published) == 8
    assert ids_in(out) == IDS


@pytest.mark.slow
def test_an_error_of_the_progress_callback_ends_the_job(numbers, tmp_path):
    def refuse(snapshot):
        if snapshot.attempts:
            raise KeyError("mine")

    with pytest.raises(KeyError, match="mine"):
        laminar.map_partitions(
            lambda t: t, numbers, by="id", out=tmp_path / "out", workers=1, on_progress=refuse
        )
    assert not os.listdir(tmp_path)
