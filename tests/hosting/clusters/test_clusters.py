"""Jobs on real clusters of Ray and Dask, as users run them."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.hosting.agents.agent import Ticket
from tests.hosting.running_clusters import KINDS, missing, wait_for
from tests.hosts.processes import SOURCES

JOB = """
from laminar import flow
job = flow.read(flow.files("in.parquet")).key_by("id").at_end().aggregate(rows="count")
job = job.write(flow.parquet("totals"))
"""


@pytest.fixture
def folder(tmp_path):
    """A folder with a file of 100,000 rows."""
    rows = pa.table({"id": pa.array(range(100_000)), "text": ["some text"] * 100_000})
    pq.write_table(rows, tmp_path / "in.parquet", row_group_size=5_000)
    return tmp_path


def laminar(folder, *command, code=0):
    """Run a command; return its stdout and stderr."""
    done = subprocess.run(
        [sys.executable, "-m", "laminar.cli", *command],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done.stdout, done.stderr


def check_ids(folder, out):
    """Check with DuckDB that each id appears once."""
    found = f"select id from '{folder}/{out}/*.parquet'"
    wanted = f"select id from '{folder}/in.parquet'"
    assert duckdb.sql(f"{wanted} except all {found}").fetchall() == []
    assert duckdb.sql(f"{found} except all {wanted}").fetchall() == []


def test_a_shuffle_on_a_cluster_prints_its_summary(servers, folder):
    command = ("shuffle", "in.parquet", "--by=id", "--out=out", "--memory-limit=64MiB")
    printed, _ = laminar(folder, *command, f"--on={servers.on}", f"--scheduler={servers.address}")
    assert printed.startswith("100,000 rows in 16 partitions in ")
    assert "on the wire between 2 workers" in printed  # as many as there are CPUs
    check_ids(folder, "out")


def test_a_streaming_job_runs_on_a_cluster(servers, folder):
    (folder / "job.py").write_text(JOB)
    where = (f"--on={servers.on}", f"--scheduler={servers.address}")
    laminar(folder, "run", "job.py", "--workers=2", *where)
    check_ids(folder, "totals")


def test_a_cluster_without_capacity_is_reported(servers, folder):
    command = ("shuffle", "in.parquet", "--by=id", "--out=out", "--workers=50")
    where = (f"--on={servers.on}", f"--scheduler={servers.address}")
    printed, stderr = laminar(folder, *command, *where, "--capacity-timeout=1", code=1)
    waiting, error = stderr.splitlines()
    assert re.search("waiting up to 1 s: .* has no capacity for 50 workers", waiting)
    assert re.search("has no capacity for 50 workers.*waited 1 s: see --capacity-timeout", error)
    assert not printed


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=missing(kind)) for kind in KINDS])
def test_an_unreachable_scheduler_is_reported_in_one_line(kind, folder):
    command = ("shuffle", "in.parquet", "--by=id", "--out=out", f"--on={kind}")
    _, stderr = laminar(folder, *command, "--scheduler=127.0.0.1:1", code=2)
    (line,) = stderr.splitlines()
    assert "127.0.0.1:1" in line


def test_the_key_is_not_in_task_details_or_logs(servers):
    """Also when an agent fails and the cluster reports its arguments."""
    ticket = Ticket("agent-unlucky", "127.0.0.1:1", key="5ec2e7 is not hexadecimal")
    with closing(servers.connect()) as cluster:
        cluster.launch(ticket)
        ended = wait_for(cluster.ended)
        assert "fromhex" in ended["agent-unlucky"]
        read = servers.task_details_and_logs
    exposed = wait_for(lambda: read() if "fromhex" in read() else None)
    assert ticket.key not in exposed


@pytest.mark.parametrize("servers", [pytest.param("ray", marks=missing("ray"))], indirect=True)
def test_ray_runs_the_command_as_a_job(servers, folder):
    job = f"{sys.executable} -m laminar.cli shuffle {folder}/in.parquet --by=id --out={folder}/out"
    ray = Path(sys.executable).with_name("ray")
    environment = f'{{"env_vars": {{"PYTHONPATH": "{SOURCES}"}}}}'
    command = [ray, "job", "submit", f"--address=http://{servers.dashboard}"]
    command += [f"--runtime-env-json={environment}", "--", *job.split(), "--on=ray"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    assert "100,000 rows in 16 partitions" in done.stdout
    check_ids(folder, "out")
