"""Invariant: with a ``shuffle_store``, no loss repeats a finished task, and no object remains."""

import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter

import psutil
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch import protocol
from laminar.batch.driver import shuffle_store
from laminar.hosting.links.network import NetworkOptions, WorkerNetwork
from laminar.storage.local.folder_store import FolderStore
from tests.batch.test_losses import ANY_HALF, IDS, RANDOM_KEYS, flat
from tests.batch.thread_host import ThreadHost
from tests.query.mechanisms import with_merged_outputs
from tests.query.workers import run, without_memory

QUERIES = [
    RANDOM_KEYS,
    ANY_HALF,
    "select a.id from t a join t b on a.id = 3999 - b.id",
    "select id from t order by id % 7, id",
]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_losses_of_all_workers_repeat_no_finished_task(seed, numbers, tmp_path, monkeypatch):
    rng, workers, deaths, finished = random.Random(seed), set(), [], Counter()
    without_memory(monkeypatch)
    if seed % 3 == 0:
        with_merged_outputs(monkeypatch)

    def on_command(worker, command):
        workers.add(worker)
        is_task = isinstance(command, protocol.RunTask)
        if is_task and finished and len(deaths) < 3 and rng.random() < 0.3:
            deaths.append(command.task)
            for each in workers.copy():
                each.kill("was reclaimed")

    def count(job, task, report, original=laminar.batch.driver.job.Job.task_finished):
        finished[job.number, task] += 1
        original(job, task, report)

    monkeypatch.setattr("laminar.batch.driver.job.Job.task_finished", count)
    host = ThreadHost(2, on_command)
    outcome = run(QUERIES[seed % 4], numbers, workers=2, host=host, shuffle_store=tmp_path)
    assert sorted(flat(outcome.table.columns[-1].to_pylist())) == IDS
    assert deaths
    assert set(finished.values()) == {1}


def test_an_output_that_is_lost_in_the_store_is_written_again(numbers, tmp_path, monkeypatch):
    without_memory(monkeypatch)
    deleted = []

    def delete_objects_once(_, command):
        if isinstance(command, protocol.Inputs) and not deleted:
            deleted.extend(tmp_path.rglob("*.blocks"))
            for path in deleted:
                path.unlink()

    host = ThreadHost(1, delete_objects_once)
    outcome = run(QUERIES[2], numbers, workers=1, host=host, shuffle_store=tmp_path)
    assert sorted(outcome.table["id"].to_pylist()) == IDS
    assert deleted
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("encryption", [False, True])
def test_rows_are_encrypted_in_the_store_if_they_are_on_the_wire(encryption, tmp_path, monkeypatch):
    secret, stored, write = random.Random(0).randbytes(64), [], FolderStore.write
    pq.write_table(pa.table({"id": [1, 2], "data": [secret, b""]}), tmp_path / "t.parquet")

    def record(store, name, data):
        stored.append(b"".join(data))
        write(store, name, data)

    monkeypatch.setattr(FolderStore, "write", record)
    monkeypatch.setattr("laminar.shuffle.stored.upload.COMPRESSED_BYTES_MAX", 0)
    without_memory(monkeypatch)
    host = ThreadHost(2)
    host.network = WorkerNetwork(host.network.key, options=NetworkOptions(encryption=encryption))
    query = "select a.data from t a join t b on a.id = b.id + 0 order by a.id"
    inputs = {"t": tmp_path / "t.parquet"}
    outcome = run(query, inputs, workers=2, host=host, shuffle_store=tmp_path / "store")
    assert outcome.table["data"].to_pylist() == [secret, b""]
    assert stored
    assert any(secret in content for content in stored) != encryption


def test_a_folder_that_a_worker_lacks_is_refused(numbers, tmp_path, monkeypatch):
    monkeypatch.setattr(shuffle_store, "create_shuffle", lambda _: None)
    without_memory(monkeypatch)
    with pytest.raises(laminar.ConfigError, match="a folder that all workers share"):
        run(QUERIES[2], numbers, shuffle_store=tmp_path)


@pytest.mark.slow
def test_a_context_survives_the_loss_of_all_processes_and_cleans_up(numbers, tmp_path):
    store, out, killed, stages = tmp_path / "store", tmp_path / "out", [], []

    def kill_all_after_the_shuffle(snapshot):
        stages[:] = snapshot.all_stages
        if not killed and len(stages) == 3:  # planning, the shuffle, and the function
            killed.extend(snapshot.pids)
            for pid in killed:
                os.kill(pid, signal.SIGKILL)

    def fail(t):
        raise KeyError(len(t.read_all()))

    options = {"by": "id", "partitions": 8}
    with laminar.Context(numbers, workers=2, shuffle_store=store) as context:
        summary = context.map_partitions(
            lambda t: t.read_all(),
            ["t"],
            out=out,
            on_progress=kill_all_after_the_shuffle,
            **options,
        )
        assert sorted(ds.dataset(out).to_table()["id"].to_pylist()) == IDS
        assert (len(killed), stages[1].retries) == (2, 0)
        assert not any(map(psutil.pid_exists, killed))
        assert summary.store_read_requests >= 8
        assert not list(store.iterdir())
        with pytest.raises(laminar.FunctionError, match="KeyError"):
            context.map_partitions(fail, ["t"], **options)
        assert not list(store.iterdir())


@pytest.mark.slow
def test_rows_beyond_the_memory_limit_go_to_the_store_and_not_to_a_disk(tmp_path):
    rows = pa.table({"id": range(4_000_000), "other": range(4_000_000)})
    pq.write_table(rows, tmp_path / "t.parquet")
    options = {"by": "id", "partitions": 16, "workers": 1, "memory_limit_bytes": 64 << 20}
    summaries = [
        laminar.map_partitions(
            lambda t: pa.table({"rows": [sum(map(len, t))]}),
            {"t": tmp_path / "t.parquet"},
            out=tmp_path / name,
            shuffle_store=store,
            **options,
        )
        for name, store in [("retained", None), ("stored", tmp_path / "store")]
    ]
    assert [summary.bytes_spilled > 0 for summary in summaries] == [True, False]
    assert [summary.bytes_stored > 0 for summary in summaries] == [False, True]
    assert sum(pq.read_table(tmp_path / "stored")["rows"].to_pylist()) == len(rows)


@pytest.mark.slow
def test_the_command_takes_a_store_and_counts_its_requests(numbers, tmp_path):
    query = "select id % 100 k, count(distinct id) n from t group by 1 order by 1"
    command = [sys.executable, "-m", "laminar.cli", "sql", query, "--input", f"t={numbers['t']}"]
    command += ["--json", "--out", tmp_path / "out", "--shuffle-store", tmp_path / "store"]
    report = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    assert report["store_write_requests"] > 0
    assert pq.read_table(tmp_path / "out")["n"].to_pylist() == [40] * 100


def test_a_file_shuffle_refuses_a_store(numbers, tmp_path):
    with pytest.raises(laminar.ConfigError, match="omit `shuffle_store`"):
        laminar.run_shuffle(numbers["t"], by="id", out=tmp_path / "out", shuffle_store=tmp_path)


def test_a_uri_as_spill_dir_is_refused_with_advice():
    with pytest.raises(laminar.ConfigError, match="pass `shuffle_store`") as refusal:
        laminar.sql("select 1 a", {}, spill_dir="s3://key:secret@bucket/scratch")
    assert "secret" not in str(refusal.value)
    with pytest.raises(laminar.ConfigError, match="pass `shuffle_store`"):
        laminar.BufferPool(0, "gs://bucket/scratch")
