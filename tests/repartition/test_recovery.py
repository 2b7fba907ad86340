"""End-to-end runs that recover from lost workers."""

import os
import signal

import anyio
import duckdb
import pyarrow as pa
import pytest

from laminar.batch.request.spec import JobSpec
from laminar.errors import WorkerError
from laminar.hosting.supervisor import Timeouts
from laminar.io.input_options import InputOptions
from laminar.io.output_options import OutputOptions
from laminar.repartition.coordinator import stragglers, worker_slots
from laminar.repartition.coordinator.job import run_job
from tests.repartition.worker_hooks import worker_hook
from tests.wiring import TEST_LIMIT_S


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def source(orders, write, tmp_path):
    return write(orders, tmp_path / "in.parquet", row_group_size=20)


def spec(source, out, **changes):
    given = {"inputs": (str(source),), "by": ("id",), "out": out, "workers": 2, "partitions": 5}
    return JobSpec(**{**given, **changes})


REPORTS_BEFORE_DELIVERING = """
from laminar.repartition.worker.tasks import ShuffleWorker
deliver = ShuffleWorker._deliver
async def report_and_deliver(worker, step, receivers, fabric):
    worker._send(worker._progress(fabric))
    await deliver(worker, step, receivers, fabric)
ShuffleWorker._deliver = report_and_deliver
"""
"""So a trigger fires before the run can finish, which may take less than one report interval."""


class Killer:
    """Sends a signal to workers in sequence, each when its trigger fires."""

    def __init__(self, *kills, signum=signal.SIGKILL):
        self.pending = list(kills)
        """(trigger, worker) pairs."""
        self.signum = signum
        self.killed = []
        self.snapshots = []

    def __call__(self, snapshot):
        self.snapshots.append(snapshot)
        if not self.pending:
            return
        moment, victim = self.pending[0]
        is_running = snapshot.phase == "starting" or snapshot.workers[victim] is not None
        pid = snapshot.pids[victim]
        name = f"worker {victim} (pid {pid})"
        if is_running and moment(snapshot) and name not in self.killed:  # reports outlive a process
            self.pending.pop(0)
            self.killed.append(name)
            os.kill(pid, self.signum)


def at_the_start(snapshot):
    return snapshot.phase == "starting"


def after(rows):
    """When ``rows`` rows have been read."""
    return lambda snapshot: snapshot.phase == "shuffling" and snapshot.rows_read >= rows


def when_finished(number):
    """When a worker has finished its files."""
    return lambda s: s.workers[number] is not None and s.workers[number].state == "done"


async def check(killer, orders, source, out, multiset, **changes):
    with worker_hook(REPORTS_BEFORE_DELIVERING), anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(source, out, **changes), killer)
    assert not killer.pending
    assert summary.rows == len(orders)
    assert multiset(out.iterdir()) == multiset(orders)
    reported = {line.partition(" was killed")[0] for line in killer.snapshots[-1].losses}
    assert reported <= set(killer.killed)  # the last kill may be too late to matter
    assert os.listdir(out.parent) in (["in.parquet", "out"], ["out", "in.parquet"])
    return summary


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.slow
async def test_concurrent_reads_are_recovered(orders, source, multiset, tmp_path, workers):
    killer = Killer((after(300), 0), (after(900), workers - 1))
    await check(killer, orders, source, tmp_path / "out", multiset, workers=workers, threads=3)


@pytest.mark.parametrize(
    ("moment", "victim"),
    [(at_the_start, 0), pytest.param(after(0), 0, marks=pytest.mark.nightly), (after(700), 1)],
)
@pytest.mark.slow
async def test_a_killed_worker_is_replaced(orders, source, multiset, tmp_path, moment, victim):
    killer = Killer((moment, victim))
    summary = await check(killer, orders, source, tmp_path / "out", multiset)
    if victim == 0 or killer.snapshots[-1].losses:  # else it had finished its files
        assert summary.notes[-1].startswith("a worker was lost and replaced")
    if all(killer.snapshots[-1].workers):
        assert sum(killer.snapshots[-1].partition_rows.values()) == len(orders)


@pytest.mark.slow
async def test_reread_splits_are_filtered_as_before(orders, source, multiset, tmp_path):
    wanted = duckdb.from_arrow(orders).filter("status <> 'open'").project("note, id")
    killer = Killer((after(400), 1))
    reading = InputOptions(select=("note", "id"), where="status <> 'open'")
    rows = wanted.to_arrow_table()
    await check(killer, rows, source, tmp_path / "out", multiset, reading=reading)


@pytest.mark.slow
async def test_the_only_worker_is_replaced(orders, source, multiset, tmp_path):
    await check(Killer((after(100), 0)), orders, source, tmp_path / "out", multiset, workers=1)


@pytest.mark.slow
@pytest.mark.parametrize("victim", [0, pytest.param(1, marks=pytest.mark.nightly)])
async def test_a_lost_share_of_a_hot_partition_is_written_again(write, multiset, tmp_path, victim):
    """The shares of other workers are kept."""
    ids = [7 if row % 2 else row for row in range(40_000)]
    rows = pa.table({"id": ids, "row": range(40_000)})
    source = write(rows, tmp_path / "in.parquet", row_group_size=500)
    options = {"writing": OutputOptions(split_hot_keys=True, sort_by=("row",))}
    out = tmp_path / "out"
    summary = await check(Killer((after(15_000), victim)), rows, source, out, multiset, **options)
    assert any("every worker writes a part of it" in note for note in summary.notes)


@pytest.mark.slow
async def test_several_workers_are_lost_also_while_a_replacement_joins(
    orders, source, multiset, tmp_path
):
    killer = Killer((after(0), 0), (after(0), 1), (after(900), 2), (after(1_500), 1))
    await check(killer, orders, source, tmp_path / "out", multiset, workers=3)


@pytest.mark.slow
async def test_an_unresponsive_worker_is_reported_and_replaced(
    orders, source, multiset, tmp_path, monkeypatch
):
    timeouts = Timeouts(check_interval_s=0.25, warning_s=1.0, kill_s=3.0)
    monkeypatch.setattr(worker_slots, "TIMEOUTS", timeouts)
    monkeypatch.setattr("laminar.batch.request.hosts.TIMEOUTS", timeouts)
    killer = Killer((after(0), 1), signum=signal.SIGSTOP)
    with anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec(source, tmp_path / "out"), killer)
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)
    assert (
        killer.snapshots[-1]
        .losses[0]
        .startswith(f"{killer.killed[0]} has been unresponsive for 3 s")
    )
    assert any(1.0 <= max(snapshot.silent_s) < 3.0 for snapshot in killer.snapshots)


async def test_a_repeatedly_lost_worker_fails_the_run(source, tmp_path):
    killer = Killer(*[(after(0), 0)] * 3)
    with anyio.fail_after(TEST_LIMIT_S), pytest.raises(WorkerError) as refused:
        await run_job(spec(source, tmp_path / "out", workers=1), killer)
    assert str(refused.value).startswith(f"{killer.killed[-1]} was killed by SIGKILL")
    assert os.listdir(tmp_path) == ["in.parquet"]


CRASHING = """
import os
from laminar.io.read.readers import Reader
batches = Reader.batches
def crash(reader, *splits, **options):
    if any(split.source.endswith("poison.parquet") for split in splits):
        os.abort()
    return batches(reader, *splits, **options)
Reader.batches = crash
"""


async def test_a_file_that_crashes_every_reader_is_named(orders, write, tmp_path):
    for name in ("a", "poison", "z"):
        write(orders, tmp_path / "in" / f"{name}.parquet")
    with (
        worker_hook(CRASHING),
        anyio.fail_after(TEST_LIMIT_S),
        pytest.raises(WorkerError) as refused,
    ):
        await run_job(spec(tmp_path / "in", tmp_path / "out", threads=3))
    assert "was killed by SIGABRT" in str(refused.value)
    assert f"every worker fails while reading {tmp_path}/in/poison.parquet (" in str(refused.value)


@pytest.mark.slow
async def test_a_run_survives_the_loss_of_a_finished_worker(orders, source, multiset, tmp_path):
    killer = Killer((when_finished(0), 0))
    await check(killer, orders, source, tmp_path / "out", multiset, workers=3)


HANGING = """
import sys, threading
from laminar.io.read.readers import Reader
batches = Reader.batches
def hang(reader, *splits, **options):
    for batch in batches(reader, *splits, **options):
        if sys.argv[1] == "1":
            yield batch.slice(0, 9)
            threading.Event().wait()
        yield batch
Reader.batches = hang
"""


@pytest.mark.slow
async def test_the_splits_of_a_straggler_are_reassigned(
    orders, source, multiset, tmp_path, monkeypatch
):
    """Worker 1 sends a few rows, and then its storage hangs."""
    monkeypatch.setattr(stragglers, "OVERDUE_MIN_S", 0.5)
    snapshots = []
    with worker_hook(HANGING), anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec(source, tmp_path / "out"), snapshots.append)
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)
    slow = f"worker 1 (pid {snapshots[-1].pids[1]})"
    assert snapshots[-1].losses == (
        f"{slow} is slow to read or to send; others take over its splits",
    )


@pytest.mark.slow
async def test_a_hung_read_of_the_only_worker_moves_to_another_thread(
    orders, source, multiset, tmp_path, monkeypatch
):
    hangs_once = HANGING.replace('sys.argv[1] == "1"', "once.acquire(blocking=False)")
    monkeypatch.setattr(stragglers, "OVERDUE_MIN_S", 0.5)
    with worker_hook(f"{hangs_once}once = threading.Lock()"), anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec(source, tmp_path / "out", workers=1, threads=2))
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)
