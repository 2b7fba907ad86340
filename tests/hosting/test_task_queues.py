"""Functions in an Airflow DAG file or a Celery task module reach the workers of any job."""

import importlib.util
import json
import os
import signal
import subprocess
import sys
import time

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.hosting.local import environment

JOBS = """
import threading
import datafusion, pyarrow as pa, pyarrow.compute as pc, pyarrow.parquet as pq
import laminar
from laminar import flow

LOCK = threading.Lock()  # so the functions cannot be pickled by value

def times_two(values):
    with LOCK:
        return pc.multiply(values, 2)

def doubled(t):
    t = t if isinstance(t, pa.RecordBatch) else t.read_all()
    return t.set_column(0, "k", times_two(t["k"]))

def total(table):
    return pc.sum(table["k"]).as_py()

def function():
    return total(laminar.map_partitions(doubled, {"t": "t.parquet"}, by="k", workers=1).read_all())

def query():
    udf = datafusion.udf(times_two, [pa.int64()], pa.int64(), "immutable", "times_two")
    text = "select times_two(k) as k from t"
    return total(laminar.sql(text, {"t": "t.parquet"}, udfs=[udf], workers=1).read_all())

def stream():
    rows = flow.read(flow.files("t.parquet")).map(doubled)
    flow.run(rows.write(flow.parquet("out")), workers=1, store="state")
    return total(pq.read_table("out"))
"""

CELERY_TASKS = """
import json, multiprocessing, os, sys, time
from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

app = Celery("tasks", broker="filesystem://")
folders = ("data_folder_in", "data_folder_out", "control_folder")
app.conf.broker_transport_options = dict.fromkeys(folders, "queue") | {"polling_interval": 0.1}

def hang(t):
    time.sleep(3600)

def report(name, value):
    with open("report.new", "w") as file:
        json.dump(value, file)
    os.rename("report.new", f"{name}.json")

@app.task
def run_jobs():
    is_daemonic = multiprocessing.current_process().daemon
    with laminar.connect(laminar.NodeConfig("a")) as node:
        rows = node.read_shuffle(node.write_shuffle("s", pq.read_table("t.parquet"))).read_all()
    totals = total(rows), function(), query(), stream()
    report("run_jobs", [is_daemonic, os.getcwd() in sys.path, *totals])

@app.task(soft_time_limit=4)
def exceed_limit():
    try:
        laminar.map_partitions(hang, {"t": "t.parquet"}, by="k", workers=1, out="never")
    except SoftTimeLimitExceeded:
        report("exceed_limit", os.path.exists("never"))
"""


@pytest.fixture(autouse=True)
def _input_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pq.write_table(pa.table({"k": range(100)}), "t.parquet")


@pytest.mark.slow
@pytest.mark.parametrize("job", ["function", "query", "stream"])
def test_a_function_of_a_file_that_was_loaded_by_its_path(job, tmp_path, monkeypatch):
    (file := tmp_path / "daily.py").write_text(JOBS)
    spec = importlib.util.spec_from_file_location("unusual_prefix_0123abcd_daily", file)
    monkeypatch.setitem(sys.modules, spec.name, module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    assert getattr(module, job)() == 9900


@pytest.mark.skipif(
    importlib.util.find_spec("celery") is None,
    reason="NOT TESTED ON celery: it is not installed here (make test-clusters)",
)
def test_jobs_in_a_prefork_worker_of_celery(tmp_path):
    (tmp_path / "tasks.py").write_text(JOBS + CELERY_TASKS)
    (tmp_path / "queue").mkdir()
    # Like the `celery` command, -P keeps the current folder out of sys.path.
    celery = [sys.executable, "-P", "-m", "celery", "--app", "tasks"]
    options = ["--pool=prefork", "--concurrency=1", "--without-mingle", "--without-gossip"]
    submit = "import tasks; tasks.exceed_limit.delay(); tasks.run_jobs.delay()"
    # With this broker, a running worker could take a message that is not written yet.
    subprocess.run([sys.executable, "-c", submit], env=environment(), check=True)
    log = tmp_path / "log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            [*celery, "worker", "--hostname=test@localhost", *options],
            env=environment(),
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as worker,
    ):
        try:
            deadline = time.monotonic() + 100
            while len(list(tmp_path.glob("*.json"))) < 2:
                assert "raised unexpected" not in log.read_text(), log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.1)
            worker.terminate()
            assert worker.wait(60) == 0
        finally:
            if worker.poll() is None:
                os.killpg(worker.pid, signal.SIGKILL)
    assert json.loads((tmp_path / "exceed_limit.json").read_text()) is False
    reported = json.loads((tmp_path / "run_jobs.json").read_text())
    assert reported == [True, False, 4950, 9900, 9900, 9900]
