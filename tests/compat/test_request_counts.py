"""Safety across runs costs an undisturbed job at most five more requests than in release 0.5."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.compat.releases import PROJECT, Release, release
from tests.storage import moto_server

pytestmark = [moto_server.missing, pytest.mark.interop]

PROGRAM = """
import sys, laminar
from laminar import flow
place, run = sys.argv[1:]
one = dict(workers=1, partitions=1)
folder = dict(out=place, overwrite=True, partition_by="day", **one)
table = dict(out=f"{place}/{run}", table=f"delta:{place}", **one)
def stream(sink):
    job = flow.read(flow.folder("in")).write(sink(f"{place}/out"))
    flow.run(job, workers=1, store=f"{place}/state", available_now=True, checkpoint_every_s=600)
"""
JOBS = {
    "shuffle": 'laminar.run_shuffle("in", **folder)',
    "map": 'laminar.map_partitions(lambda t: t, {"t": "in"}, by="day", resume=True, **folder)',
    "sql into a table": 'laminar.sql("select * from t", {"t": "in"}, **table)',
    "stream": "stream(flow.parquet)",
    "stream into a table": "stream(flow.delta)",
}


@pytest.mark.parametrize(
    "job",
    [job if job == "shuffle" else pytest.param(job, marks=pytest.mark.nightly) for job in JOBS],
)
def test_a_job_adds_at_most_five_requests(job, tmp_path, monkeypatch):
    (tmp_path / "in").mkdir()
    with moto_server.MotoServer() as server:
        server.environment(monkeypatch)

        def requests_of(code, place, run):
            server.authorizations.clear()
            code.run("-c", PROGRAM + JOBS[job], f"{place}/{tmp_path.name}", run, cwd=tmp_path)
            return len(server.authorizations)

        for run in range(2):
            pq.write_table(pa.table({"id": [run], "day": [1]}), tmp_path / f"in/{run}.parquet")
            before = requests_of(release("6048c75"), "s3://lake/before", run)
            now = requests_of(Release(PROJECT), "s3://lake/now", run)
            print(f"{job}: {before} requests before, {now} now")  # noqa: T201 - for pytest -s
            assert 5 < now <= before + 5
