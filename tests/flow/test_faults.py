"""Streams on worker processes that crash, stall, freeze, or receive SIGTERM."""

import ctypes
import os
import signal
import time
from dataclasses import replace
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.config import JobConfig
from laminar.errors import JobError
from laminar.flow.control import job_submission, worker_pool

KEYS = 50
SHORT_TIMEOUTS = replace(worker_pool.TIMEOUTS, check_interval_s=0.25, warning_s=1.0, kill_s=3.0)


def keys(folder, rows):
    table = pa.table({"key": [row % KEYS for row in range(rows)]})
    pq.write_table(table, folder / "in.parquet", row_group_size=1000)
    return flow.read(flow.files(folder / "in.parquet"))


def run_and_check_counts(stream, folder, rows, **options):
    job = stream.key_by("key").at_end().aggregate(n="count").write(flow.parquet(folder / "out"))
    done = flow.run(job, workers=2, store=folder / "state", checkpoint_every_s=0.2, **options)
    counts = pq.read_table(folder / "out").sort_by("key").to_pydict()
    assert counts == {"key": list(range(KEYS)), "n": [rows // KEYS] * KEYS}
    return done


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGSTOP], ids=["SIGTERM", "SIGSTOP"])
@pytest.mark.slow
def test_a_terminated_or_frozen_worker_is_replaced(number, tmp_path, monkeypatch):
    monkeypatch.setattr(worker_pool, "TIMEOUTS", SHORT_TIMEOUTS)
    signalled, events = tmp_path / "signalled", []

    def slowly(batch):
        time.sleep(0 if signalled.exists() else 0.3)
        return batch

    def send(progress):
        if progress.checkpoint and progress.rows_read and not signalled.exists():
            os.kill(progress.pids[0], number)
            signalled.touch()

    stream = keys(tmp_path, 100_000).map(slowly)
    done = run_and_check_counts(stream, tmp_path, 100_000, on_progress=send, on_event=events.append)
    assert done.restarts == 1
    reason = "was killed by SIGTERM" if number == signal.SIGTERM else "it is suspended"
    assert any(reason in event for event in events)


@pytest.mark.slow
def test_a_worker_whose_function_holds_the_gil_is_not_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(worker_pool, "TIMEOUTS", SHORT_TIMEOUTS)
    held, events = tmp_path / "held", []

    def hold_once(batch):
        if not held.exists():
            held.touch()
            ctypes.PyDLL(None).sleep(5)  # keeps the GIL, and uses no CPU
        return batch

    stream = keys(tmp_path, 5000).map(hold_once)
    assert run_and_check_counts(stream, tmp_path, 5000, on_event=events.append).restarts == 0
    assert any("has been unresponsive" in event for event in events)


@pytest.mark.slow
def test_a_slow_worker_holds_back_the_sources_and_is_not_replaced(tmp_path):
    rows, opened, read = 1_000_000, tmp_path / "opened", []

    def widen(batch):
        return batch.append_column("text", pa.repeat("x" * 500, len(batch)))

    def wait_at_the_first_key(state, batch):
        while pc.min(batch["key"]).as_py() == 0 and not opened.exists():
            time.sleep(0.01)
        return batch.select(["key"])

    def open_once_reading_has_stopped(progress):
        if progress.rows_read and not opened.exists():
            read.append(progress.rows_read)
            if read[-6:] == [progress.rows_read] * 6:
                opened.touch()

    stream = keys(tmp_path, rows).map(widen).key_by("key")
    stream = stream.fold(wait_at_the_first_key, {"unused": pa.int64()})
    done = run_and_check_counts(stream, tmp_path, rows, on_progress=open_once_reading_has_stopped)
    assert opened.exists()
    assert read[-1] < rows / 2
    assert done.restarts == 0


@pytest.mark.slow
def test_a_job_fails_if_its_workers_keep_crashing_before_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(job_submission, "JobConfig", partial(JobConfig, epochs_in_vain_max=2))

    def crash(batch):
        os.kill(os.getpid(), signal.SIGKILL)

    with pytest.raises(JobError, match="2 epochs in a row ended without a checkpoint"):
        run_and_check_counts(keys(tmp_path, 1000).map(crash), tmp_path, 1000)
    assert not list(tmp_path.glob("out/[!._]*"))
