"""Runs ``killed_job.py`` and kills its processes until it is finished."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

JOB = Path(__file__).with_name("killed_job.py")
START_TIMEOUT_S = 60.0
VICTIMS = ("worker", "workers", "supervisor", "all", "pause")
PAUSE_S_MAX = 2.0


class KilledJob:
    """The job in a folder of its own, over ``rows`` made of ``seed``."""

    def __init__(
        self, folder: Path, rows: int, seed: int = 0, *, cuts_s: float = 0.0, on: Sequence[str] = ()
    ) -> None:
        """Every ``cuts_s`` a process loses a connection; ``on`` is a command prefix."""
        self.folder = folder
        self._environment = {"KILLED_JOB": str(folder), "KILLED_JOB_CUTS_S": str(cuts_s)}
        self._on = on
        for name in ("in", "pids"):
            (folder / name).mkdir(parents=True)
        users = np.random.default_rng(seed).integers(0, 500, rows)
        pq.write_table(pa.table({"user": users}), folder / "in" / "0.parquet", row_group_size=500)

    @contextmanager
    def run(self, workers: int, *options: str) -> Iterator[subprocess.Popen[str]]:
        """Start or resume the job, and yield its process."""
        command = [
            *self._on,
            sys.executable,
            "-m",
            "laminar.cli",
            "run",
            str(JOB),
            "--workers",
            str(workers),
        ]
        command += ["--store", str(self.folder / "state"), "--checkpoint-every", "0.2"]
        command += options
        environment = {**os.environ, **self._environment}
        with subprocess.Popen(
            command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def workers(self) -> list[int]:
        """The running processes that have received rows."""
        pids = [int(path.name) for path in (self.folder / "pids").iterdir()]
        return [pid for pid in pids if _is_alive(pid)]

    def wait_for_rows(self, process: subprocess.Popen[str]) -> bool:
        """Wait until workers have rows; whether the job is still running."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while process.poll() is None and time.monotonic() < deadline:
            if self.workers():
                return True
            time.sleep(0.01)
        return False

    def wait_for_workers_to_exit(self) -> None:
        """No worker outlives its supervisor."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.workers():
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def difference(self) -> tuple[int, int]:
        """How many rows the output lacks, and how many it has too many."""
        expected = (
            'select "user", row_number() over (partition by "user") as number '
            f"from '{self.folder}/in/*.parquet'"
        )
        actual = f"select * from '{self.folder}/out/*.parquet'"
        found = []
        for one, other in ((expected, actual), (actual, expected)):
            query = f"select count(*) from ({one} except all {other})"
            found.append(duckdb.sql(query).fetchall()[0][0])
        return found[0], found[1]


def kill_until_finished(
    job: KilledJob, victims: Sequence[str], rng: random.Random, pause_s_max: float = PAUSE_S_MAX
) -> None:
    """Run the job, killing these of :data:`VICTIMS` one after the other, at random moments."""
    left = [*victims]
    while True:
        with job.run(workers=rng.choice((1, 2, 2, 3))) as process:
            while left and job.wait_for_rows(process):
                time.sleep(rng.random() * 0.8)  # kill at a random moment
                _kill(left.pop(0), job.workers(), process, rng, pause_s_max)
            out, err = process.communicate(timeout=120)
            job.wait_for_workers_to_exit()
            if process.returncode == 0:
                assert len(left) < len(victims), "the job finished before the first kill"
                return
            if process.returncode != -signal.SIGKILL:
                raise AssertionError(f"{process.returncode}: {out}{err}")


def _kill(
    victim: str,
    workers: list[int],
    process: subprocess.Popen[str],
    rng: random.Random,
    pause_s_max: float,
) -> None:
    if victim in ("supervisor", "all"):
        process.kill()
    if victim in ("workers", "all"):
        for pid in workers:
            _signal(pid, signal.SIGKILL)
    if victim in ("worker", "pause") and workers:
        pid = rng.choice(workers)
        _signal(pid, signal.SIGKILL if victim == "worker" else signal.SIGSTOP)
        if victim == "pause":
            time.sleep(rng.random() * pause_s_max)
            _signal(pid, signal.SIGCONT)


def _signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
