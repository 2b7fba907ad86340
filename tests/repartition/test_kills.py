"""``laminar shuffle`` under SIGKILL at random moments: another engine finds every row once."""

import json
import logging
import random
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from laminar.io.naming import MANIFEST

log = logging.getLogger(__name__)

VERIFY = Path(__file__).parents[2] / "examples" / "verify_repartition.py"
RUN_LIMIT_S = 300.0


@pytest.fixture(scope="module")
def lineitem(tmp_path_factory):
    """Generates TPC-H lineitem at a scale factor."""

    def make(scale):
        folder = tmp_path_factory.mktemp("lineitem")
        command = [Path(sys.executable).with_name("tpchgen-cli"), "parquet", "--tables=lineitem"]
        command += [f"--scale-factor={scale}", f"--output-dir={folder}"]
        subprocess.run(command, check=True, capture_output=True)
        return folder / "lineitem.parquet"

    return make


def start(source, out, *options):
    command = [sys.executable, "-m", "laminar.cli", "shuffle", source, "--by=l_orderkey"]
    command += [
        f"--out={out}",
        "--workers=2",
        "--threads=2",
        "--save-every=0.1",
        "--json",
        *options,
    ]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def finish(process):
    """The summary and stderr."""
    stdout, stderr = process.communicate(timeout=RUN_LIMIT_S)
    assert process.returncode == 0, stderr
    return json.loads(stdout), stderr


def manifests(out):
    """The manifests of the running or killed run into ``out``."""
    return list(out.parent.glob(f".{out.name}.*/{MANIFEST}"))


def kill_after(process, delay_s, rng, *, kill_all):
    """Returns the killed pids; none if the run had already ended."""
    try:
        process.wait(delay_s)
    except subprocess.TimeoutExpired:
        with suppress(psutil.NoSuchProcess):  # it has ended just now
            job = psutil.Process(process.pid)
            workers = job.children()  # none are left while it publishes
            victims = [job, *workers] if kill_all else rng.sample(workers, min(1, len(workers)))
            for victim in victims:
                with suppress(psutil.NoSuchProcess):  # a worker exits with its driver
                    victim.kill()
            return [victim.pid for victim in victims]
    return []


def check_kill(source, out, rng, baseline_s, *, kill_all):
    """One run with a kill; returns its duration and stderr."""
    started = time.monotonic()
    process = start(source, out)
    delay_s = rng.uniform(baseline_s / 4, baseline_s)
    if kill_all:  # not before there is something to resume
        while not manifests(out) and process.poll() is None:
            time.sleep(0.01)
        delay_s /= 8
    hit = kill_after(process, delay_s, rng, kill_all=kill_all)
    kept, stderr = [], ""
    if kill_all and hit:
        process.communicate()
        kept = manifests(out)
        process = start(source, out, "--resume") if not out.exists() else None
    if process is not None:
        _, stderr = finish(process)
    seconds = time.monotonic() - started
    command = [sys.executable, VERIFY, source, out, "--by", "l_orderkey"]
    checked = subprocess.run(command, check=False, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stderr
    shutil.rmtree(out)
    resumed = re.search(r"resumed: ([\d,]+) rows were already written", stderr)
    assert bool(resumed) == bool(kept)
    if hit and not kill_all:
        assert (
            f"(pid {hit[0]}) was killed by SIGKILL" in stderr or "lost and replaced" not in stderr
        )
        assert stderr.count("starting a replacement") <= 1  # the other worker survives
    return seconds, stderr


def run_kills(source, folder, runs, seed, *, every=5):
    """Kill a worker per run, or all processes once in ``every`` runs; counts the recoveries."""
    rng, hits = random.Random(seed), 0
    started = time.monotonic()
    finish(start(source, folder / "undisturbed"))
    baseline_s = time.monotonic() - started
    for number in range(runs):
        kill_all = number % every == every - 1
        seconds, stderr = check_kill(
            source, folder / f"out-{number}", rng, baseline_s, kill_all=kill_all
        )
        recoveries = [
            line for line in stderr.splitlines() if "resumed" in line or "replaced" in line
        ]
        log.info(
            "%d: %s, %.1f s %s", number, "all" if kill_all else "one", seconds, recoveries[-1:]
        )
        hits += bool(recoveries)
    return hits


@pytest.mark.slow
def test_killed_runs_have_every_row_once(lineitem, tmp_path):
    run_kills(lineitem(0.1), tmp_path, runs=1, seed=1, every=1)


@pytest.mark.nightly
@pytest.mark.timeout(3600)
def test_fifty_killed_runs_have_every_row_once(lineitem, tmp_path):
    assert run_kills(lineitem(1), tmp_path, runs=50, seed=2) >= 25  # other kills are late
