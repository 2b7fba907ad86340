"""A seeded random shuffle of wide and of narrow rows: seconds."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.batch.documents import documents
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError, PeerMissing
from benchmarks.namespace import is_isolated
from benchmarks.parquet import fresh_output, scaled
from benchmarks.peers.random_shuffles import MEMORY, PEERS, SEED
from benchmarks.process import laminar_command, run_command
from benchmarks.settings import Settings

OURS = "laminar shuffle --seed"
LARGE, SMALL = "Laminar, 14 GiB", "Laminar, 1.4 GiB"
TARGETS = {"Daft": 1.7, "DuckDB": 1.5, "Ray Data": 2.0}
SHARDS = 32
PEAK = "MiB, largest process"
TIMEOUT_SECONDS = 3600

METHOD = f"""\
Whole processes from Parquet to Parquet (snappy), until the files are on the disk. The documents are
400,000 generated texts with log-normal lengths around 2,500 bytes. Laminar writes {SHARDS} equal
shards. Laminar and DuckDB have a memory limit of 2 GiB; DuckDB sorts by a hash of a unique key.
Daft's `shuffle` and polars' `sample` have no limit, and Ray Data's `random_shuffle` has an object
store of 6 GiB. A result must have the count and the checksum of the input, and neighbouring rows
must be uncorrelated."""


class Workload(NamedTuple):
    """An input that is sorted by the first column of its ``key``."""

    source: Callable[[], Path]
    key: str
    group_rows: int


def contests(settings: Settings) -> Iterator[Contest]:
    """Documents, lineitem, and ten times the documents."""
    scale = scaled(settings, 1)
    wide = Workload(partial(documents, settings.cache, scale), "id", 5000)
    lineitem = partial(data.lineitem_plain_strings, settings.cache, scale)
    narrow = Workload(lineitem, "l_orderkey, l_linenumber", 122_880)
    targets = {(OURS, peer): times for peer, times in TARGETS.items()}
    yield Contest("1.4 GiB of documents", "seconds", False, [_all(settings, wide)], targets)
    yield Contest(
        "Narrow rows: lineitem SF 1", "seconds", False, [_all(settings, narrow)], warm_ups=0
    )

    large = wide._replace(source=partial(documents, settings.cache, 10 * scale))
    sizes = [
        Contestant.from_trial(LARGE, partial(_trial, settings, large, OURS, 14), ours=True),
        Contestant.from_trial(SMALL, partial(_trial, settings, wide, OURS, 1.4)),
    ]
    yield Contest(
        "Ten times the documents",
        "seconds per GiB",
        False,
        [sizes],
        {(LARGE, SMALL): 1 / 1.5},
        ceilings={PEAK: 2048 + 256},
        warm_ups=0,
    )


def _all(settings: Settings, workload: Workload) -> list[Contestant]:
    return [
        Contestant.from_trial(name, partial(_trial, settings, workload, name), ours=name == OURS)
        for name in (OURS, *PEERS)
    ]


def _trial(settings: Settings, workload: Workload, name: str, gibibytes: float = 1) -> Sample:
    source, output = workload.source(), fresh_output(settings)
    if name == OURS:
        command = [*laminar_command(), "shuffle", str(source), "--out", str(output)]
        command += ["--seed", str(SEED), "--partitions", str(SHARDS)]
        command += ["--workers", "1", "--memory-limit", MEMORY]
    else:
        command = [_python_of(name), "-m", "benchmarks.peers.random_shuffles", name]
        command += [str(source), str(output), workload.key, str(workload.group_rows)]
    started = time.monotonic()
    finished = run_command(command, timeout_seconds=TIMEOUT_SECONDS, sample_seconds=0.5)
    os.sync()
    seconds = time.monotonic() - started
    verify(name, output, f"from {scan(source)}")
    _check_shuffled(name, output, workload.key.partition(",")[0])
    fresh_output(settings)
    return Sample(seconds / gibibytes, {PEAK: finished.peak_rss_bytes / (1 << 20)})


def _python_of(peer: str) -> str:
    if peer in ("Daft", "Ray Data") and not is_isolated():
        raise PeerMissing(f"{peer} runs only in a network namespace (`unshare --net`)")
    python = os.environ.get("DAFT_PYTHON") if peer == "Daft" else sys.executable
    if not python:
        raise PeerMissing("DAFT_PYTHON is not set: run `make bench`")
    return python


def _check_shuffled(name: str, output: Path, column: str) -> None:
    files = sorted(output.glob("*.parquet"))
    values = pq.read_table(files, columns=[column])[column].to_numpy()
    correlation = np.corrcoef(values[1:], values[:-1])[0, 1]
    if abs(correlation) > 0.1:
        raise ChildError(f"{name} left a correlation of {correlation:.2f} between neighbours")
