"""Shards behind one address, and as many nodes with a port each."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import psutil

from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.peers.laminar_shards import ROWS
from benchmarks.process import Child, ChildError, descendants
from benchmarks.settings import Settings

COUNT, COUNT_QUICK = 8, 2
BATCHES, BATCHES_QUICK = 60, 4
STEP_TIMEOUT_SECONDS = 120.0
POLL_SECONDS = 0.02
MIB = 1 << 20
START = "start-up, s"
MEMORY = "memory of all processes, MiB"
CONNECTIONS = "TCP connections"
PORTS = "listening ports"


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest, of Laminar against itself."""
    count = COUNT_QUICK if settings.quick else COUNT
    yield Contest(
        title=f"{count} shards behind one address, or {count} nodes with a port each",
        unit="MiB/s exchanged",
        higher_is_better=True,
        groups=[
            [
                Contestant.from_trial("shards", partial(_trial, settings, count, True), ours=True),
                Contestant.from_trial("nodes", partial(_trial, settings, count, False)),
            ]
        ],
        measures=[Measure(it) for it in (START, MEMORY, CONNECTIONS, PORTS)],
        remark=(
            "An all-to-all hash exchange of 32-byte rows, whose total is checked. Memory is the "
            "proportional set size afterwards, including the shards' listener process."
        ),
    )


def _trial(settings: Settings, count: int, sharded: bool) -> Sample:
    folder = settings.scratch / "shards"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    batches = BATCHES_QUICK if settings.quick else BATCHES
    task = {"count": count, "batches": batches, "folder": str(folder)}
    started = time.time()
    with ExitStack() as stack:

        def start(entry: str, **parameters: object) -> Child:
            child = Child(f"laminar_shards:{entry}", settings.logs, **parameters, **task)
            stack.callback(child.stop)
            return child

        if sharded:
            children = [start("shards")]
        else:
            children = [start("node", me="node-0", seeds=[])]
            seed = children[0].expect(STEP_TIMEOUT_SECONDS)["address"]
            children += [start("node", me=f"node-{it}", seeds=[seed]) for it in range(1, count)]
        while len(files := list(folder.glob("*.json"))) < count:
            if time.time() > started + STEP_TIMEOUT_SECONDS:
                raise ChildError(f"only {len(files)} of {count} have exchanged their rows")
            time.sleep(POLL_SECONDS)
        notes = _resource_usage([it for child in children for it in descendants(child.pid)])
    results = [json.loads(path.read_text()) for path in files]
    if (rows := sum(it["rows"] for it in results)) != count * batches * ROWS:
        raise ChildError(f"{rows} of {count * batches * ROWS} rows arrived")
    began = min(it["began"] for it in results)
    seconds = max(it["ended"] for it in results) - began
    return Sample(
        sum(it["bytes"] for it in results) / MIB / seconds, {START: began - started, **notes}
    )


def _resource_usage(processes: list[psutil.Process]) -> dict[str, float]:
    """The memory, connections and ports of these processes."""
    sockets = {it for process in processes for it in process.net_connections("inet")}
    ends = sum(it.status == psutil.CONN_ESTABLISHED for it in sockets)
    ports = {it.laddr.port for it in sockets if not it.raddr}
    memory = sum(process.memory_full_info().pss for process in processes)
    return {MEMORY: memory / MIB, CONNECTIONS: ends / 2, PORTS: len(ports)}
