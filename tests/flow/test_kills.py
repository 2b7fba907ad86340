"""Exactly-once output, whichever processes of a job are killed and when."""

import random
import subprocess
import time

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from tests.flow.killing import VICTIMS, KilledJob, kill_until_finished
from tests.hosts import lan
from tests.iceberg_catalog import catalog

__all__ = ["catalog"]


@pytest.mark.timeout(300)
@pytest.mark.slow
def test_output_is_exactly_once_after_kills(tmp_path):
    job = KilledJob(tmp_path / "job", rows=30_000)
    kill_until_finished(job, ["worker", "all"], random.Random(1))
    assert job.difference() == (0, 0)


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(100))
def test_output_is_exactly_once_after_random_kills_pauses_and_cuts(tmp_path, seed):
    """In every second run connections are cut all the time, in every tenth pauses are long."""
    rng = random.Random(seed)
    job = KilledJob(tmp_path / "job", rows=150_000, seed=seed, cuts_s=0.3 * (seed % 2))
    victims = rng.choices(VICTIMS, weights=[3, 1, 1, 1, 1], k=5)
    if seed % 10 == 5:
        kill_until_finished(job, ["pause", *victims], rng, pause_s_max=60)
    else:
        kill_until_finished(job, victims, rng)
    assert job.difference() == (0, 0)


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("sink", ["rolled", "delta", "iceberg"])
def test_rolled_files_and_tables_are_exactly_once_after_kills(
    tmp_path, monkeypatch, catalog, sink, seed
):
    monkeypatch.setenv("KILLED_JOB_SINK", sink)
    monkeypatch.setenv("KILLED_JOB_PAUSE_S", "0.05")
    table = catalog.create_table("shop.t", pa.schema({"user": pa.int64(), "number": pa.int64()}))
    table.update_spec().add_field("user", "bucket[2]", "bucket").commit()
    job = KilledJob(tmp_path / "job", rows=150_000, seed=seed)
    with job.run(workers=3) as process:  # killed once it publishes, to resume with other workers
        while not any(tmp_path.rglob("*-*.parquet")):
            assert process.poll() is None, process.stderr.read()
            time.sleep(0.05)
    job.wait_for_workers_to_exit()
    kill_until_finished(job, ["worker", "all"], random.Random(seed))
    if sink != "rolled":
        is_delta = sink == "delta"
        rows = (
            DeltaTable(job.folder / "table").scan()
            if is_delta
            else table.refresh().scan().to_arrow()
        )
        pq.write_to_dataset(pa.table(rows), job.folder / "out")
    assert job.difference() == (0, 0)


@lan.missing
@pytest.mark.slow
def test_a_job_fails_on_a_full_disk_and_resumes_when_space_is_freed(tmp_path):
    state = tmp_path / "job" / "state"
    with lan.Lan("a") as hosts:
        job = KilledJob(tmp_path / "job", rows=150_000, on=hosts.inside("a"))
        state.mkdir()
        hosts.mount(state, 8 << 20)
        fill = [*hosts.inside("a"), "sh", "-c", f"cat /dev/zero > {state}/full"]
        with job.run(workers=2) as process:
            assert job.wait_for_rows(process)
            subprocess.run(fill, check=False)
            _, stderr = process.communicate(timeout=120)
        assert process.returncode == 1
        assert "No space left on device" in stderr
        subprocess.run([*hosts.inside("a"), "rm", f"{state}/full"], check=True)
        with job.run(workers=2) as process:
            assert process.wait(120) == 0
    assert job.difference() == (0, 0)
