"""Merge plans, runs of calls, and spill folders."""

import os
import random
import subprocess
import sys
import threading
from itertools import chain
from pathlib import Path

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.exchange.merge_plan import plan_merge
from laminar.batch.protocol import JobSettings
from laminar.compute.call_runs import call_runs
from laminar.hosting.cores import WorkerSize
from laminar.io.naming import partition_of
from tests.batch.test_losses import IDS, kills, run_map
from tests.batch.thread_host import ThreadHost
from tests.query.mechanisms import with_merged_outputs
from tests.shuffle.disks import needs_proc

TASK_BYTES = 128 << 20


@pytest.mark.parametrize("workers", [1, 7, 128, 512, 1000])
def test_pieces_stay_large_from_a_gigabyte_to_eight_terabytes(workers):
    for tasks in (2**power + extra for power in range(3, 17) for extra in (0, 1)):
        size_bytes = tasks * TASK_BYTES
        plan = plan_merge(tasks, size_bytes, tasks, tasks, WorkerSize(workers, 4, 4 << 30))
        assert (plan is None) == (size_bytes <= 64 << 30)
        outputs = len(plan.bundles) if plan else tasks
        assert size_bytes / (outputs * tasks) >= 128 << 10
        assert plan is None or TASK_BYTES / plan.ranging.ranges >= 256 << 10


def test_any_merge_plan_covers_every_task_and_partition_once():
    rng = random.Random(0)
    for _ in range(100):
        tasks, partitions = rng.randint(513, 3000), rng.randint(513, 5000)
        cluster = WorkerSize(
            rng.randint(1, 1000), rng.randint(1, 256), rng.choice([64, 9000]) << 20
        )
        plan = plan_merge(tasks, rng.choice([0, 1 << 20, 1 << 44]), partitions, partitions, cluster)
        bands = list(map(plan.ranging.partitions_of, plan.bands))
        assert all([*plan.bundles, *bands])
        assert list(chain(*plan.bundles)) == list(range(tasks))
        assert list(chain(*bands)) == list(range(partitions))


def test_only_small_partitions_share_a_task():
    rng = random.Random(0)
    for _ in range(100):
        sizes = rng.choices(
            [0, 1000, 5 << 20, 1 << 30], [rng.random() for _ in range(4)], k=rng.randint(1, 900)
        )
        runs = call_runs(sizes, 2, 1 << 30)
        assert list(chain(*runs)) == list(range(len(sizes)))
        assert all(len(run) == 1 or sum(sizes[run.start : run.stop]) <= 32 << 20 for run in runs)
        assert len(runs) >= min(32, len(sizes))
    assert len(call_runs([1000] * 1024, 2, 1 << 30)) == 32


@pytest.mark.parametrize("merges", [False, True])
@pytest.mark.slow
def test_a_function_sees_one_partition_at_a_time_in_a_run(merges, numbers, tmp_path, monkeypatch):
    def with_count(t):
        rows = t.read_all()
        return rows.append_column("rows", pa.array([len(rows)] * len(rows), pa.int64()))

    if merges:
        with_merged_outputs(monkeypatch)
    hook, victims = kills(1, 0.1, 2)
    _, attempts = run_map(with_count, numbers, tmp_path / "out", ThreadHost(2, hook, hook), 128)
    partitioner = laminar.HashPartitioner(["id"], ["all"], 128)
    for path in (tmp_path / "out").glob("*.parquet"):
        [rows] = pq.read_table(path).to_batches()
        assert set(partitioner.vnodes(rows)) == {partition_of(path.name)}
        assert set(rows["rows"].to_pylist()) == {len(rows)}
    assert sorted(ds.dataset(tmp_path / "out").to_table()["id"].to_pylist()) == IDS
    assert len({attempt.task for attempt in attempts if attempt.stage == 2}) == 32
    assert victims


@pytest.mark.slow
def test_a_function_stays_in_one_thread_across_partitions_and_calls(numbers, monkeypatch):
    def thread_of(t):
        return pa.table({"thread": [threading.get_ident()]})

    monkeypatch.setattr("laminar.batch.scheduling.task_sizes.FETCH_BYTES", 0)  # all threads read
    with laminar.Context(numbers, workers=1, threads=4) as context:
        results = [
            context.map_partitions(thread_of, ["t"], by="id", partitions=16).read_all()
            for _ in range(2)
        ]
    threads = pa.concat_tables(results)["thread"]
    assert (len(threads), len(threads.unique())) == (32, 1)


@pytest.mark.slow
@needs_proc
def test_a_job_spills_to_all_usable_folders_and_leaves_nothing(numbers, tmp_path, monkeypatch):
    def open_files(t):
        names = (os.path.realpath(entry) for entry in Path("/proc/self/fd").iterdir())
        return pa.table({"folder": [os.path.dirname(name) for name in names if "deleted" in name]})

    monkeypatch.setattr("laminar.batch.scheduling.task_sizes.SCAN_TASK_BYTES", 1)
    monkeypatch.setattr("laminar.query.memory.Memory.buffer_bytes", 0)
    monkeypatch.setattr(
        "laminar.compute.program.JobSettings",
        lambda _, *rest, **more: JobSettings(0, *rest, **more),
    )
    (tmp_path / "file").touch()
    folders = [tmp_path / "a", tmp_path / "new" / "b"]
    with laminar.Context(
        numbers, workers=1, threads=1, spill_dir=[*folders, tmp_path / "file"]
    ) as context:
        seen = context.map_partitions(open_files, ["t"], by="id", partitions=1).read_all()
        assert set(seen["folder"].to_pylist()) >= set(map(str, folders))
        summary = context.sql("select distinct id from t", out=tmp_path / "out")
        assert summary.rows == len(IDS)
        assert any(f"cannot spill to {tmp_path / 'file'}" in note for note in summary.notes)
        assert any(map(os.listdir, folders))  # DataFusion's files
    assert not any(map(os.listdir, folders))


@pytest.mark.sampled
@pytest.mark.parametrize(
    "command", [["shuffle", "{t}", "--by", "id"], ["sql", "select * from t", "--input", "t={t}"]]
)
@pytest.mark.slow
def test_a_command_fails_if_no_spill_folder_is_usable(command, numbers, tmp_path):
    (tmp_path / "file").touch()
    options = ["--out", tmp_path / "out", "--workers", "1", "--spill-dir", tmp_path / "file"]
    arguments = [argument.format(**numbers) for argument in command]
    result = subprocess.run(
        [sys.executable, "-m", "laminar.cli", *arguments, *options],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1
    assert f"cannot spill to {tmp_path / 'file'}" in result.stderr
    assert "Traceback" not in result.stderr
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("spill_dir", [[], "", 3, [None]])
def test_a_spill_dir_that_is_no_local_folder_is_refused(spill_dir):
    with pytest.raises(laminar.ConfigError, match="spill_dir"):
        laminar.sql("select 1", {}, spill_dir=spill_dir)
