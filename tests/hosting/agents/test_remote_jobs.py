"""Whole jobs on remote workers."""

import io
import os
import signal
import time
from dataclasses import replace

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.environment import check_shared
from laminar.errors import OutputError, WorkerError
from laminar.hosting import supervisor
from laminar.hosting.agents.capacity import Patience, Review
from laminar.hosting.agents.remote import RemoteHost
from laminar.hosting.agents.remote_process import RemoteProcess
from laminar.hosting.pipes import read_frame
from laminar.repartition import protocol, scheduler
from laminar.repartition.coordinator.job import run_job
from tests.hosting.processes import POD, ProcessCluster
from tests.wiring import limited


@pytest.fixture
def anyio_backend():
    return "asyncio"


def command_in(frame):
    return protocol.decode(read_frame(io.BytesIO(frame)))


class LateCluster(ProcessCluster):
    """Starts the second agent when the job works without it."""

    def __init__(self, out):
        super().__init__(2)
        self._out = out

    def launch(self, ticket):
        while self.agents and not list(self._out.parent.glob(f".{self._out.name}.*/part-*")):
            time.sleep(0.01)
        super().launch(ticket)


@pytest.fixture
def job(tmp_path):
    """A job of 100,000 rows for two workers."""
    rows = pa.table({"id": pa.array(range(100_000)), "text": ["some text"] * 100_000})
    pq.write_table(rows, tmp_path / "in.parquet", row_group_size=5_000)
    return JobSpec(
        inputs=(str(tmp_path / "in.parquet"),),
        by=("id",),
        out=tmp_path / "out",
        partitions=4,
        workers=2,
        memory_limit_bytes=64 << 20,
        save_every_s=0.01,
    )


@limited
@pytest.mark.slow
async def test_a_late_worker_gets_its_partitions(job, monkeypatch):
    monkeypatch.setattr(supervisor, "LATE_WORKERS_WAIT_S", 0.01)
    summary = await run_job(job, host=RemoteHost(LateCluster(job.out)))
    found = f"select id from '{job.out}/*.parquet'"
    wanted = f"select id from '{job.inputs[0]}'"
    assert duckdb.sql(f"{wanted} except all {found}").fetchall() == []
    assert summary.rows == 100_000


@limited
@pytest.mark.slow
async def test_reclaimed_machines_do_not_count_against_a_shuffle(job, monkeypatch):
    """The signal goes to the agent of the first worker, and then to the second worker itself."""
    monkeypatch.setattr(scheduler, "LOSSES_MAX", 1)
    cluster, write, victims = ProcessCluster(1, POD), RemoteProcess.write, []

    async def reclaim_at_first_read(process, data):
        if len(victims) < 2 and isinstance(command_in(data), protocol.Work):
            if process not in victims:
                (agent, *_) = cluster.agents.values()
                os.kill(process.pid if victims else agent.pid, signal.SIGTERM)
                victims.append(process)
        elif process not in victims:
            await write(process, data)

    monkeypatch.setattr(RemoteProcess, "write", reclaim_at_first_read)
    summary = await run_job(replace(job, workers=1), host=RemoteHost(cluster))
    assert pq.read_table(job.out).sort_by("id") == pq.read_table(job.inputs[0])
    assert summary.notes[-1].startswith("2 workers were lost and replaced")


@limited
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@pytest.mark.slow
async def test_only_crashes_count_against_a_shuffle_while_it_plans(job, number, monkeypatch):
    monkeypatch.setattr("laminar.repartition.coordinator.preparation.LOSSES_MAX", 1)
    write, victims = RemoteProcess.write, []

    async def end_the_first_planner(process, data):
        if not victims and isinstance(command_in(data), PlanRequest):
            os.kill(process.pid, number)
            victims.append(process)
        elif process not in victims:
            await write(process, data)

    monkeypatch.setattr(RemoteProcess, "write", end_the_first_planner)
    running = run_job(replace(job, workers=1), host=RemoteHost(ProcessCluster(1)))
    if number == signal.SIGKILL:
        with pytest.raises(WorkerError, match="SIGKILL"):
            await running
    else:
        assert (await running).rows == 100_000


@pytest.mark.slow
@limited
async def test_a_shuffle_whose_machines_never_come_ends_at_the_deadline(job):
    cluster, shown = ProcessCluster(2), []
    cluster.launch, cluster.review = id, lambda _: Review("no room")
    with pytest.raises(WorkerError, match=r"^no room \(waited 0.7 s: see `capacity_timeout_s`"):
        await run_job(job, shown.append, RemoteHost(cluster, patience=Patience(0.7)))
    assert shown[-1].losses == ("waiting: no room",)
    assert [path.name for path in job.out.parent.iterdir()] == ["in.parquet"]


def test_the_output_folder_must_be_shared(tmp_path):
    check_shared(tmp_path)
    with pytest.raises(OutputError, match="a shared output folder"):
        check_shared(tmp_path / "elsewhere")
