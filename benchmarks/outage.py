"""How long it takes until a stream that loses a process has new rows for all keys."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pyarrow.parquet as pq

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.nexmark import BYTEWAX, FLINK, OURS, WORKERS, flink_python
from benchmarks.process import Child, ChildError, descendants, end_all
from benchmarks.replicas import free_addresses
from benchmarks.settings import Settings

NODES = "Laminar flow on three nodes"
WORKERS_OF = {
    OURS: "laminar.flow",
    NODES: "laminar.flow",
    BYTEWAX: "bytewax:ticks",
    FLINK: "TaskManagerRunner",
}
"""What is in the command lines of worker processes; they have no children."""

STEADY_S = 8.0
"""New rows have come for so long before the kill."""
TIMEOUT_S = 300.0
POLL_S = 0.02
KEYS = 100
TAIL_BYTES = 100_000
PRINTED = re.compile(rb"(\d+)\D+\d+\D+(\d{13})\D")
"""A key, its sum, and the time in milliseconds since 1970."""


def contests(settings: Settings) -> Iterator[Contest]:
    """The loss of a worker, and that of the node which runs the job."""
    yield _worker_loss(settings)
    yield _node_loss(settings)


def _node_loss(settings: Settings) -> Contest:
    trial = partial(_trial, NODES, partial(_nodes, settings), settings)
    return Contest(
        title="The node that runs a stream gets a SIGKILL: time until all keys have new rows",
        unit="seconds",
        higher_is_better=False,
        groups=[[Contestant.afresh(NODES, trial, ours=True)]],
        remark=(
            "The stream that loses a worker above, on three voters with default settings. The "
            "leader dies with its workers; the others elect one, which goes on with its own."
        ),
        warm_ups=0,
    )


def _worker_loss(settings: Settings) -> Contest:
    """Laminar against two that go on when a process dies."""
    starts: dict[str, Callable[[Path], AbstractContextManager[None]]] = {
        OURS: partial(_child, "laminar_flow:ticks", settings),
        BYTEWAX: partial(_child, "bytewax:ticks", settings),
        FLINK: _flink,
    }
    ours, *peers = (
        Contestant.afresh(name, partial(_trial, name, start, settings), ours=name == OURS)
        for name, start in starts.items()
    )
    return Contest(
        title="One of two workers of a stream gets a SIGKILL: time until all keys have new rows",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, peer] for peer in peers],
        remark=(
            "Rows have the time at which they were read, go through a sum by key, and there is a "
            "checkpoint every second. Laminar's count when readers of its Parquet files can see "
            "them, behind the next checkpoint; those of the others when they are printed. All "
            "processes of Bytewax are started again at once. Flink has a standalone cluster with a "
            "spare worker, and restarts as it does by default."
        ),
        repeats=min(settings.repeats, 3),
        warm_ups=0,
    )


def _trial(
    name: str, start: Callable[[Path], AbstractContextManager[None]], settings: Settings
) -> Sample:
    folder = settings.scratch / "outage"
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "out").mkdir(parents=True)
    with start(folder):
        _wait(folder / "out", time.time())
        time.sleep(STEADY_S)
        workers = [
            one
            for one in descendants(os.getpid())
            if WORKERS_OF[name] in str(one.cmdline()) and not one.children()
        ]
        busiest = max(workers, key=lambda worker: worker.cpu_times().user)  # others stand by
        killed_at = time.time()
        os.kill(busiest.ppid() if name == NODES else busiest.pid, signal.SIGKILL)
        _wait(folder / "out", killed_at)
        return Sample(time.time() - killed_at)


def _wait(output: Path, after: float) -> None:
    """Until each key has a row that was read later."""
    deadline = time.monotonic() + TIMEOUT_S
    keys: set[int] = set()
    while len(keys) < KEYS:
        if time.monotonic() > deadline:
            raise ChildError(f"{len(keys)} of {KEYS} keys have new rows after {TIMEOUT_S:g} s")
        time.sleep(POLL_S)
        for file in output.glob("[!.]*"):
            if file.stat().st_mtime > after:
                keys.update(key for key, at in _newest(file) if at > 1000 * after)


def _newest(file: Path) -> Iterable[tuple[int, int]]:
    """Keys and times of the last rows."""
    if file.suffix == ".parquet":
        rows = pq.read_table(file, columns=["key", "at"]).to_pydict()
        return zip(rows["key"], rows["at"], strict=True)
    with file.open("rb") as lines:
        lines.seek(max(0, file.stat().st_size - TAIL_BYTES))
        return [(int(key), int(at)) for key, at in PRINTED.findall(lines.read())]


@contextmanager
def _child(entry: str, settings: Settings, folder: Path, **more: str) -> Iterator[None]:
    child = Child(entry, settings.logs, folder=str(folder), workers=WORKERS, **more)
    try:
        yield
    finally:
        child.stop()


@contextmanager
def _nodes(settings: Settings, folder: Path) -> Iterator[None]:
    names, seeds = ["a", "b", "c"], free_addresses(3)
    with ExitStack() as stack:
        for name, listen in zip(names, seeds, strict=True):
            file = folder / f"{name}.toml"
            file.write_text(
                f"node = {name!r}\nlisten = {listen!r}\nseeds = {seeds}\n"
                f"voters = {names}\nreplica_folder = {name!r}\n"
            )
            stack.enter_context(_child("laminar_flow:ticks", settings, folder, node=str(file)))
        yield


@contextmanager
def _flink(folder: Path) -> Iterator[None]:
    script = Path(__file__).parent / "peers" / "flink_cluster.py"
    command = [flink_python(), str(script), str(folder), str(WORKERS)]
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            yield
        finally:
            end_all(descendants(process.pid))
            process.wait()
