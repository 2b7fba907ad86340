"""The time until a stream that loses a process emits new rows for all keys."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.peers.ticks import KEYS
from benchmarks.process import Child, ChildError, descendants, terminate_all
from benchmarks.replicas import free_addresses
from benchmarks.settings import Settings
from benchmarks.streaming.engines import FLINK, OURS, flink_python
from benchmarks.streaming.events import WORKERS

ENTRIES = {OURS: "laminar_flow", "Bytewax": "bytewax", FLINK: "flink_cluster"}
STEADY_S = 4.0
JVM_START_S = 8.0
TIMEOUT_S = 240.0
POLL_S = 0.01
LINE = re.compile(rb"\[(\d+), (\d+), (\d+), (\d{13})\]")
METHOD = """\
One source emits 1,000 numbered rows a second over 100 keys. Two workers count them by key and print
each update, with a checkpoint every second. The clock runs from a SIGKILL until every key has an
update for a row read after it. The counts must then match the row numbers, so no row was lost or
counted twice. A transactional sink would add up to one checkpoint interval on any engine."""


def contests(settings: Settings) -> Iterator[Contest]:
    """The loss of a worker, and the loss of the node that runs the job."""
    contest = partial(Contest, unit="seconds", higher_is_better=False, warm_ups=0)
    yield contest(
        title="Recovery of a stream after a worker is killed",
        groups=[[Contestant(it, partial(_job, it, settings), it == OURS) for it in ENTRIES]],
        remark=(
            "Laminar has default settings, which keep a spare worker. Flink has a standalone "
            "cluster with a spare worker, heartbeats every 200 ms, failover at the first failed "
            "heartbeat and a restart delay of 100 ms. Bytewax does not restart itself: a "
            "supervisor that has already imported it forks all processes again at once."
        ),
    )
    yield contest(
        title="Recovery of a stream after its node is killed",
        groups=[
            [Contestant.from_trial("Laminar, three nodes", partial(_nodes, settings), ours=True)]
        ],
        remark=(
            "Three Raft voters with default settings. The leader dies with its workers; the new "
            "leader resumes the job from the last checkpoint."
        ),
    )


class _Output:
    """Follows the workers' files, which are named by process id."""

    def __init__(self, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "out").mkdir(parents=True)
        self.folder = folder
        self._offsets: dict[Path, int] = {}

    def wait(self) -> int:
        """Wait for a new, correct count of every key; returns the id of one of the workers."""
        after = time.time()
        workers: dict[int, int] = {}
        while len(workers) < KEYS:
            if time.time() > after + TIMEOUT_S:
                raise ChildError(f"{len(workers)} of {KEYS} keys have new, correct counts")
            time.sleep(POLL_S)
            for pid, key, count, tick, at in self._new_rows():
                if count > tick:
                    raise ChildError(f"key {key} has a count of {count} after {tick} rows")
                if count == tick and at > 1000 * after:  # a lower count may be a reordered row
                    workers[key] = pid
        return workers[0]

    def _new_rows(self) -> Iterator[tuple[int, ...]]:
        for file in (self.folder / "out").iterdir():
            with file.open("rb") as lines:
                offset = lines.seek(self._offsets.get(file, 0))
                text = lines.read().rpartition(b"\n")[0]
            self._offsets[file] = offset + len(text)
            yield from ((int(file.name), *map(int, row)) for row in LINE.findall(text))

    def recovery_from_killing(self, pid: int) -> Sample:
        os.kill(pid, signal.SIGKILL)
        killed_at = time.monotonic()
        self.wait()
        return Sample(time.monotonic() - killed_at)


@contextmanager
def _child(name: str, settings: Settings, folder: Path, **more: str) -> Iterator[Child]:
    python = flink_python() if name == FLINK else sys.executable
    entry = f"{ENTRIES[name]}:ticks"
    child = Child(entry, settings.logs, python=python, folder=str(folder), workers=WORKERS, **more)
    try:
        child.expect(TIMEOUT_S)
        yield child
    finally:
        terminate_all(descendants(child.pid))
        child.stop()


@contextmanager
def _job(name: str, settings: Settings) -> Iterator[Trial]:
    output = _Output(settings.scratch / "outage" / name)

    def trial() -> Sample:
        time.sleep(STEADY_S)
        sample = output.recovery_from_killing(output.wait())
        if name == FLINK:
            child.send(replace=True)
            time.sleep(JVM_START_S)
        return sample

    with _child(name, settings, output.folder) as child:
        output.wait()
        yield trial


def _nodes(settings: Settings) -> Sample:
    output = _Output(settings.scratch / "outage" / "nodes")
    names, seeds, nodes = ["a", "b", "c"], free_addresses(3), []
    with ExitStack() as stack:
        for name, listen in zip(names, seeds, strict=True):
            file = output.folder / f"{name}.toml"
            file.write_text(
                f"node = {name!r}\nlisten = {listen!r}\nseeds = {seeds}\n"
                f"voters = {names}\nreplica_folder = {name!r}\n"
            )
            nodes.append(stack.enter_context(_child(OURS, settings, output.folder, node=str(file))))
        output.wait()
        time.sleep(STEADY_S)
        worker = output.wait()
        (leader,) = (it for it in nodes if worker in {one.pid for one in descendants(it.pid)})
        return output.recovery_from_killing(leader.pid)
