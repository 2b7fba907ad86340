"""A batch job whose driver is killed leaves no worker and no output, and can run again."""

import signal
import subprocess
import sys

import psutil
import pyarrow.dataset as ds
import pytest

from tests.hosting.running_clusters import wait_for

DRIVER = """
import os, signal, sys
import psutil
import laminar

kind, source, out, pids = sys.argv[1:]
driver = os.getpid()

def kill_driver(value):
    if not os.path.exists(pids):
        with open(pids, "a") as file:
            children = psutil.Process(driver).children(recursive=True)
            print(*(child.pid for child in children), file=file)
        os.kill(driver, signal.SIGKILL)
    return value

def kill_while_shuffling(snapshot):
    if snapshot.phase != "starting":
        kill_driver(None)

options = {"out": out, "workers": 2}
if kind == "sql":
    import datafusion, pyarrow as pa

    udf = datafusion.udf(kill_driver, [pa.int64()], pa.int64(), "volatile")
    query = "select kill_driver(id) as id from (select id from t group by id)"
    laminar.sql(query, {"t": source}, udfs=[udf], **options)
elif kind == "map":
    laminar.map_partitions(lambda t: kill_driver(t), {"t": source}, by="id", **options)
else:
    laminar.run_shuffle(source, by="id", resume=True, on_progress=kill_while_shuffling, **options)
"""


def has_exited(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["sql", "map", "shuffle"])
@pytest.mark.slow
def test_the_workers_exit_and_nothing_is_published(kind, numbers, tmp_path):
    out, pids = tmp_path / "out", tmp_path / "pids"
    command = [sys.executable, "-c", DRIVER, kind, numbers["t"], out, pids]
    assert subprocess.run(command, check=False).returncode == -signal.SIGKILL
    workers = set(map(int, pids.read_text().split()))
    assert len(workers) >= 2
    wait_for(lambda: all(map(has_exited, workers)))
    assert not out.exists()

    subprocess.run(command, check=True)
    assert sorted(ds.dataset(out).to_table()["id"].to_pylist()) == list(range(4000))
    assert sorted(tmp_path.iterdir()) == [out, pids]
