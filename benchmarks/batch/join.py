"""TPC-H orders joined to lineitem and written as Parquet: seconds and memory."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Measure, Sample, Trial
from benchmarks.parquet import TRIAL_TIMEOUT_SECONDS, WITHOUT_START, fresh_output, scaled
from benchmarks.peers.joins import DUCKDB_MEMORY, QUERY, UNTUNED, WORKER_MEMORY_MIB
from benchmarks.process import Child, descendants, peak_rss_bytes
from benchmarks.settings import Settings

OURS = "Laminar"
MEMORY = "peak MiB"
POLL_SECONDS = 0.02
POLLS_PER_SEARCH = 25


def contests(settings: Settings) -> Iterator[Contest]:
    """Scale factor 1 has no targets: it fits the memory of every contestant."""
    yield join(settings, 1, {UNTUNED: None, "DuckDB": None, "polars": None})
    large = join(settings, 10, {"DuckDB": 2.5, "polars": 0.8, "Dask": 4.0, "Spark": 4.0})
    yield replace(large, warm_ups=0)  # a trial takes minutes


def join(settings: Settings, scale: float, targets: Mapping[str, float | None]) -> Contest:
    """Laminar against the peers in ``targets``."""
    group = [
        Contestant.from_trial(name, trial_of(name, scale, settings), ours=name in (OURS, UNTUNED))
        for name in (OURS, *targets)
    ]
    return Contest(
        title=f"Join: orders and lineitem SF {scaled(settings, scale):g}, Parquet to Parquet",
        unit="seconds",
        higher_is_better=False,
        groups=[group],
        targets={(OURS, peer): times for peer, times in targets.items() if times},
        measures=[Measure(MEMORY)],
        remark=(
            "Whole processes with two threads or workers; four columns of each table, snappy. "
            f"Laminar runs DuckDB in map_partitions with {WORKER_MEMORY_MIB} MiB per worker; "
            f"DuckDB alone is limited to {DUCKDB_MEMORY}. Memory is the sum of the peak resident "
            "sets of all processes. Results are compared by a checksum of all values. "
            "The function reuses one database and passes tables; untuned, it connects anew and "
            "passes the readers."
        ),
    )


def trial_of(name: str, scale: float, settings: Settings, inside: Sequence[str] = ()) -> Trial:
    """The trial of one contestant; generates its input. ``inside`` prefixes its command."""
    scale = scaled(settings, scale)
    orders, items = (data.tpch(settings.cache, table, scale) for table in ("orders", "lineitem"))
    return partial(_trial, name, orders, items, settings, inside)


def _trial(
    name: str, orders: Path, items: Path, settings: Settings, inside: Sequence[str]
) -> Sample:
    output = fresh_output(settings)
    started = time.monotonic()
    child = Child(
        "joins:run",
        settings.logs,
        inside=inside,
        engine=name,
        orders=str(orders),
        items=str(items),
        output=str(output),
        scratch=str(settings.scratch),
    )
    try:
        peak = _peak_bytes(child)
        inner = child.expect(0)["seconds"]
        seconds = child.wait(TRIAL_TIMEOUT_SECONDS) - started
    finally:
        child.stop()
    verify(name, output, QUERY.format(orders=scan(orders), items=scan(items)))
    return Sample(seconds, {WITHOUT_START: inner, MEMORY: peak / 2**20})


def _peak_bytes(child: Child) -> int:
    """Sum the high-water marks of the child's processes until it reports."""
    peaks: dict[int, int] = {}
    for poll in range(round(TRIAL_TIMEOUT_SECONDS / POLL_SECONDS)):
        if poll % POLLS_PER_SEARCH == 0:
            peaks = {one.pid: 0 for one in descendants(child.pid)} | peaks
        peaks = {pid: max(peak, peak_rss_bytes(pid)) for pid, peak in peaks.items()}
        if child.has_reported():
            break
        time.sleep(POLL_SECONDS)
    return sum(peaks.values())
