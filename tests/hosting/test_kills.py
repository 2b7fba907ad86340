"""Jobs on clusters whose workers and machines are killed at random moments: no row is lost."""

import json
import logging
import random
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from math import inf
from pathlib import Path

import numpy as np
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.hosting.running_clusters import DaskServers, kill_all, missing

log = logging.getLogger(__name__)

VERIFY = Path(__file__).parents[2] / "examples" / "verify_repartition.py"
ROWS = 2_000_000
RUN_LIMIT_S = 240


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Numbers, in row groups small enough that a kill finds many of them unfinished."""
    path = tmp_path_factory.mktemp("source") / "rows.parquet"
    rng = np.random.default_rng(1)
    rows = {"id": rng.integers(0, ROWS // 4, ROWS), "value": rng.random(ROWS)}
    pq.write_table(pa.table(rows), path, row_group_size=ROWS // 60)
    return path


def start(source, out, servers):
    """The command, with two workers on that cluster."""
    command = [sys.executable, "-m", "laminar.cli", "shuffle", source, "--by=id", f"--out={out}"]
    command += [
        "--workers=2",
        "--memory-limit=64MiB",
        "--save-every=0.1",
        "--json",
        f"--on={servers.on}",
    ]
    return subprocess.Popen(
        [*command, f"--scheduler={servers.address}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def wait_for_rows(process, out):
    """Wait until workers write; what comes before is the same everywhere, and takes longest."""
    while not list(out.parent.glob(f".{out.name}.*/part-*")):
        assert process.poll() is None, process.communicate()[1]
        time.sleep(0.01)


def finish(process):
    """Wait for success; return the summary and stderr."""
    printed, stderr = process.communicate(timeout=RUN_LIMIT_S)
    assert process.returncode == 0, stderr
    return json.loads(printed), stderr


def check(source, out):
    """Check with DuckDB that every row appears once, and each key in one file."""
    command = [sys.executable, VERIFY, source, out, "--by", "id"]
    checked = subprocess.run(command, check=False, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stderr
    shutil.rmtree(out)


def kill(servers, rng, *, node):
    """Kill one worker, or a whole cluster node."""
    if node:
        servers.kill_node(rng.randrange(2))
        return
    with suppress(psutil.NoSuchProcess, IndexError):  # the run is over
        rng.choice(servers.workers()).kill()


def run_kills(servers, source, folder, runs, seed):
    """Kill a worker or a node in each run, until ``runs`` kills have hit."""
    rng = random.Random(seed)
    hits, usual_s = 0, inf
    for number in range(3 * runs):
        out, node = folder / f"out-{number}", hits % 2 == 1
        process = start(source, out, servers)
        wait_for_rows(process, out)
        began = time.monotonic()
        if usual_s < inf:  # the first one shows how long it takes
            time.sleep(rng.uniform(0, usual_s))  # the kill comes at a random time
            kill(servers, rng, node=node)
        while process.poll() is None and not out.exists():
            time.sleep(0.01)
        seconds = time.monotonic() - began
        _, stderr = finish(process)
        replacements = [line for line in stderr.splitlines() if "replaced" in line]
        if replacements:
            hits += 1
        else:
            usual_s = min(usual_s, seconds)
        lost = re.findall(r"(worker \d) .*starting a replacement", stderr)
        assert node or len(lost) <= 1, stderr  # the other worker is not restarted
        log.info("%d: %s, %.1f s %s", hits, "node" if node else "worker", seconds, replacements)
        check(source, out)
        servers.restore_nodes()
        if hits == runs:
            return
    raise AssertionError(f"only {hits} of {3 * runs} kills hit a worker")


@pytest.mark.sampled
def test_killed_runs_have_every_row_once(servers, source, tmp_path):
    run_kills(servers, source, tmp_path, runs=2, seed=1)


@missing("dask")
@pytest.mark.nightly
def test_a_run_waits_for_the_workers_of_dask_and_ends_with_its_scheduler(source, tmp_path):
    out = tmp_path / "out"
    with DaskServers(tmp_path) as servers:
        process = start(source, out, servers)
        wait_for_rows(process, out)
        for node in servers.nodes:
            kill_all(node)
            node.wait()
        servers.restore_nodes()
        finish(process)
        check(source, out)
        process = start(source, out, servers)
        wait_for_rows(process, out)
        worker = servers.workers()[0]
        worker.suspend()  # or the run may be over first
        try:
            servers.scheduler.kill()
            _, stderr = process.communicate(timeout=RUN_LIMIT_S)
        finally:
            kill_all(worker)  # suspended, it cannot notice that its agent has exited
    assert process.returncode == 1
    assert (
        f"the Dask scheduler at {servers.address.removeprefix('tcp://')} is unreachable" in stderr
    )
    assert "Traceback" not in stderr


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", range(6))
def test_thirty_killed_runs_have_every_row_once(servers, source, tmp_path, seed):
    run_kills(servers, source, tmp_path, runs=5, seed=seed)
