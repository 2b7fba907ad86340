"""Lineitem from memory to memory, by l_orderkey into 16 partitions: rows per second."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pyarrow.dataset

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.process import Child, ChildError
from benchmarks.settings import Settings

KEY = "l_orderkey"
PARTITIONS = 16
WORKERS = 2
SCALE, SCALE_QUICK = 1.0, 0.01
TIMEOUT_SECONDS = 300.0
OURS = "Laminar Exchange"
ENTRIES = {OURS: "laminar", "polars": "polars", "Dask": "dask", "Ray Data": "ray", "Spark": "spark"}
TARGETS = {"Dask": 10.0, "Ray Data": 4.0, "Spark": 6.0}
START = "start-up and loading, s"
METHOD = """\
Every system loads the same files, stays up between trials, and keeps all output rows in memory.
Start-up and loading are timed separately. The output of the warm-up is compared with the input by a
checksum of all values, and each key must be in one partition; timed trials check the row count.

- Laminar has two processes that exchange rows over TCP.
- polars runs `partition_by` with two threads in one process, so it serialises nothing.
- Dask has two workers, Arrow-backed columns and the task shuffle; its P2P shuffle writes to disk.
- Ray Data has two CPUs and runs its default hash shuffle, uncompressed, in its object store.
- Spark runs as `local[2]` and holds input and output as local checkpoints. It has no in-memory
  shuffle; its shuffle files are uncompressed and not synced."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest, in groups whose inputs and outputs fit in memory together."""
    scale = SCALE_QUICK if settings.quick else SCALE
    source = data.lineitem_plain_strings(settings.cache, scale)
    verified: set[str] = set()
    ours, polars, dask, ray, spark = (
        Contestant(name, partial(_ready, name, source, settings, verified), ours=name == OURS)
        for name in ENTRIES
    )
    yield Contest(
        title=f"In memory: lineitem SF {scale:g} by {KEY} into {PARTITIONS}",
        unit="M rows/s",
        higher_is_better=True,
        groups=[[ours, polars, dask], [ours, ray], [ours, spark]],
        targets={(OURS, peer): times for peer, times in TARGETS.items()},
    )


@contextmanager
def _ready(name: str, source: Path, settings: Settings, verified: set[str]) -> Iterator[Trial]:
    rows = pyarrow.dataset.dataset(source).count_rows()

    def trial() -> Sample:
        output = settings.scratch / "repartition"
        shutil.rmtree(output, ignore_errors=True)
        output.mkdir(parents=True)
        for child in children:
            child.send(output=None if name in verified else str(output))
        reports = [child.expect(TIMEOUT_SECONDS) for child in children]
        if (kept := sum(report["rows"] for report in reports)) != rows:
            raise ChildError(f"{name} kept {kept} of {rows} rows")
        if name not in verified:
            verify(f"{name} in memory", output, f"from {scan(source)}", KEY, PARTITIONS)
            verified.add(name)
        return Sample(rows / max(it["seconds"] for it in reports) / 1e6, {START: start_s})

    with ExitStack() as stack:
        started = time.monotonic()
        children = _start(stack, name, source, settings)
        for child in children:
            child.expect(TIMEOUT_SECONDS)
        start_s = time.monotonic() - started
        yield trial


def _start(stack: ExitStack, name: str, source: Path, settings: Settings) -> list[Child]:
    def start(**more: object) -> Child:
        job = {"source": str(source), "by": KEY, "partitions": PARTITIONS}
        child = Child(f"{ENTRIES[name]}:repartition", settings.logs, **job, **more)
        stack.callback(child.stop)
        return child

    if name != OURS:
        return [start(workers=WORKERS, scratch=str(settings.scratch))]
    nodes = [f"worker-{number}" for number in range(WORKERS)]
    workers = {node: start(nodes=nodes, me=node, backend="asyncio") for node in nodes}
    addresses = {node: it.expect(TIMEOUT_SECONDS)["address"] for node, it in workers.items()}
    for worker in workers.values():
        worker.send(**addresses)
    return list(workers.values())
