"""The TPC-H join of the examples survives a killed worker, on real clusters of Dask and Ray.

Each cluster has a driver process of its own, which runs this module.
"""

import os
import pickle
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import duckdb
import psutil
import pyarrow.parquet as pq
import pytest

import laminar
from benchmarks import data
from benchmarks.namespace import is_isolated
from benchmarks.process import child_environment
from examples import tpch_join
from tests.hosting.running_clusters import kill_all, missing, wait_for

JOINED_BEFORE_KILL = 3
QUERY = """
    select o_orderpriority, l_shipmode, count(*), sum(l_quantity)
    from read_parquet(?) o join read_parquet(?) l on o_orderkey = l_orderkey
    group by all order by all
"""


@pytest.fixture(params=[pytest.param(kind, marks=missing(kind)) for kind in ("dask", "ray")])
def kind(request):
    if request.param == "ray" and not is_isolated():
        pytest.skip("NOT TESTED ON ray: it needs a network namespace (make test-clusters)")
    return request.param


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    """With enough row groups for every write task to have rows."""
    folder = tmp_path_factory.mktemp("tpch")
    paths = [folder / f"{table}.parquet" for table in tpch_join.COLUMNS]
    for path in paths:
        pq.write_table(pq.read_table(data.tpch(folder, path.stem, 0.01)), path, 2000)
    return paths


def output_of(module, *arguments):
    command = [sys.executable, "-m", module, *arguments]
    options = {"cwd": Path(__file__).parents[2], "env": child_environment(), "text": True}
    with psutil.Popen(command, stdout=subprocess.PIPE, **options) as process:
        try:
            output, _ = process.communicate(timeout=110)
        finally:
            kill_all(process)
        assert process.returncode == 0
    return output


@pytest.mark.sampled
def test_only_the_tasks_of_a_killed_worker_run_again(kind, tables, tmp_path):
    output_of("tests.hosting.test_join_examples", kind, tmp_path, *tables)
    victim, rows = pickle.loads((tmp_path / "result").read_bytes())
    with duckdb.connect() as database:
        assert rows == database.execute(QUERY, list(map(str, tables))).fetchall()

    started = started_tasks(tmp_path)
    writes = {(table, n) for table in tpch_join.COLUMNS for n in range(tpch_join.SPLITS)}
    lost = {task for pid, task in started if pid == victim} & writes
    assert set() < lost < writes
    # A join task fails only once, because its error names the lost outputs of both reads.
    assert Counter(task for _, task in started) == {
        **{task: 1 + (task in lost) for task in writes},
        **{
            ("join", partition): 1 + (partition >= JOINED_BEFORE_KILL)
            for partition in range(tpch_join.PARTITIONS)
        },
    }


@pytest.mark.nightly
def test_example_runs_as_a_program(kind, tables):
    assert "shape: (35, 4)" in output_of(f"examples.{kind}_join", *tables)


# -- on the workers ----------------------------------------------------------------------------


def started_tasks(folder):
    lines = map(str.split, (folder / "tasks").read_text().splitlines())
    return [(int(pid), (name, int(number))) for pid, name, number in lines]


def logged(folder, task):
    """Log on the worker, which also reveals what the scheduler repeats of its own accord."""
    if task.func is tpch_join.write:
        name, _, number = task.args[-1]
    else:
        name, (number,) = "join", task.args[-1][0].partition_rows
    with (folder / "tasks").open("a") as log:
        log.write(f"{os.getpid()} {name} {number}\n")
    wait_for(lambda: len({pid for pid, _ in started_tasks(folder)}) > 1)  # both get outputs
    return task()


# -- on the driver -----------------------------------------------------------------------------


@contextmanager
def cluster(kind):
    """The example's ``run``, and whether the scheduler has forgotten all finished tasks."""
    if kind == "ray":
        from examples import ray_join

        assert is_isolated()
        with ray_join.start_cluster():
            yield ray_join.run, lambda: True
    else:
        from examples import dask_join

        with dask_join.start_cluster() as client:
            yield partial(dask_join.run, client), lambda: not client.who_has()


def is_dead(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def is_dropped(node, output):
    try:
        node.read_shuffle(output).read_all()
    except laminar.OutputLostError:
        return True
    return False


def join_with_a_kill(kind, folder, *tables):
    victims, returned = [], []

    def run_and_kill(tasks):
        is_due = not victims and tasks[0].func is tpch_join.join
        tasks, results = [partial(logged, folder, task) for task in tasks], []
        if is_due:
            results = run(tasks[:JOINED_BEFORE_KILL])
            wait_for(is_idle)
            victims.append(victim := psutil.Process(started_tasks(folder)[0][0]))
            victim.kill()
            wait_for(partial(is_dead, victim))
        results += run(tasks[len(results) :])
        returned.extend(results)
        return results

    config = tpch_join.node_config("driver")
    with cluster(kind) as (run, is_idle), laminar.connect(config) as driver:
        result = tpch_join.run_job(driver, run_and_kill, *tables)
        for each in returned:
            if isinstance(each, laminar.ShuffleOutput):
                wait_for(partial(is_dropped, driver, each))
    (folder / "result").write_bytes(pickle.dumps((victims[0].pid, result.rows())))


if __name__ == "__main__":
    join_with_a_kill(sys.argv[1], *map(Path, sys.argv[2:]))
