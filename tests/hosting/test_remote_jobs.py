"""Whole jobs on remote workers."""

import time

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.spec import JobSpec
from laminar.batch.worker.environment import check_shared
from laminar.errors import OutputError
from laminar.hosting import supervisor
from laminar.hosting.remote import RemoteHost
from laminar.repartition.coordinator.job import run_job
from tests.hosting.processes import ProcessCluster
from tests.wiring import limited


@pytest.fixture
def anyio_backend():
    return "asyncio"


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
async def test_a_late_worker_gets_its_partitions(job, monkeypatch):
    monkeypatch.setattr(supervisor, "LATE_WORKERS_WAIT_S", 0.01)
    summary = await run_job(job, host=RemoteHost(LateCluster(job.out)))
    found = f"select id from '{job.out}/*.parquet'"
    wanted = f"select id from '{job.inputs[0]}'"
    assert duckdb.sql(f"{wanted} except all {found}").fetchall() == []
    assert summary.rows == 100_000


def test_the_output_folder_must_be_shared(tmp_path):
    check_shared(tmp_path)
    with pytest.raises(OutputError, match="a shared output folder"):
        check_shared(tmp_path / "elsewhere")
