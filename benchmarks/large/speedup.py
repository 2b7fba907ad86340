"""An estimate of the time of TPC-H if each worker had a core of its own."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from functools import partial

from benchmarks.batch import sql
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import scaled
from benchmarks.peers.sql_speedup import INTERVAL_S
from benchmarks.process import measured
from benchmarks.settings import Settings

MANY, ONE = "Laminar, 16 workers", "1 worker"
TIMEOUT_SECONDS = 3600

METHOD = f"""\
These figures are an **estimate** from a real run on two cores, of the 22 queries with checked
results. The CPU time of the driver and of each worker is sampled in intervals of
{1000 * INTERVAL_S:g} ms per process. The estimate is the sum, over the intervals, of the busiest
process's time. It includes serial phases and stragglers, but no wait for a disk or a network."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because each trial has its own."""
    group = [
        Contestant.from_trial(MANY, partial(_trial, settings, 16), ours=True),
        Contestant.from_trial(ONE, partial(_trial, settings, 1)),
    ]
    title = f"TPC-H SF {scaled(settings, 10):g}"
    yield Contest(title, "estimated seconds", False, [group], {(MANY, ONE): 8}, warm_ups=0)


def _trial(settings: Settings, workers: int) -> Sample:
    scale = scaled(settings, 10)
    tables, queries = sql.tpch_inputs(scale, settings)
    with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
        job = {"workers": workers, "tables": tables, "queries": queries, "scratch": scratch}
        report = measured("sql_speedup:run", settings.logs, TIMEOUT_SECONDS, **job)
        sql.check_results(queries, tables, scale, settings, scratch)
    notes = {"CPU seconds": report["cpu_s"], "CPU seconds of the driver": report["driver_s"]}
    return Sample(report["estimate_s"], notes)
