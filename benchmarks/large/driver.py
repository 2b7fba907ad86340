"""The driver of a query on a large cluster: its CPU time, messages and memory."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import scaled
from benchmarks.peers.simulated_tasks import QUERY, THREADS
from benchmarks.process import measured
from benchmarks.settings import Settings

TIMEOUT_SECONDS = 1800
SENT, MEMORY = "MiB sent", "peak MiB"
SIZES = {
    "128 GiB on 16 workers": (128, 16, {}),
    "1 TiB on 128 workers": (1024, 128, {None: 25, SENT: 500}),
    "8 TiB on 512 workers": (8192, 512, {None: 250, MEMORY: 2048}),
}

METHOD = f"""\
These figures are a **simulation** of the workers. The production driver plans and runs `{QUERY}`
with default options, on links to the files of TPC-H SF 10. Workers of {THREADS} threads answer each
task at once, with handles of the real size, and their own time is subtracted. The shares of the
last stage must add up to the scanned rows."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial has its own process."""
    for title, (gib, workers, ceilings) in SIZES.items():
        trial = partial(_trial, settings, 16 if settings.quick else gib, workers)
        yield Contest(
            title=title,
            unit="CPU seconds",
            higher_is_better=False,
            groups=[[Contestant.from_trial("Laminar", trial, ours=True)]],
            ceilings=ceilings,
            warm_ups=0,
        )


def _trial(settings: Settings, gib: int, workers: int) -> Sample:
    scale = scaled(settings, 10)
    tables = {name: str(data.tpch(settings.cache, name, scale)) for name in ("orders", "lineitem")}
    job = {"gib": gib, "workers": workers, "tables": tables, "scratch": str(settings.cache)}
    report = measured("simulated_tasks:run", settings.logs, TIMEOUT_SECONDS, **job)
    notes = {
        "planning seconds": report["planning_s"],
        SENT: report["sent_bytes"] / 2**20,
        "MiB received": report["received_bytes"] / 2**20,
        MEMORY: report["peak_bytes"] / 2**20,
        "tasks": report["tasks"],
    }
    return Sample(report["seconds"], notes)
