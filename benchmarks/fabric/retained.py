"""lineitem between two processes: retained output against ``node.shuffle``."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import data, release
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.fabric.rows import COLLECTIVE, RETAINED, check_delivery
from benchmarks.parquet import KEY, TRIAL_TIMEOUT_SECONDS, fresh_output, scaled
from benchmarks.process import Child
from benchmarks.settings import Settings

PARTITIONS = 64
LIMITS_MIB = {"in memory": 4096, "spilled": 64}
METHOD = f"""\
Two processes with a blocking node each hold half of the table in memory. Each writes its half into
{PARTITIONS} partitions by `{KEY}`, reads half of the partitions into tables, one read at a time,
and frees the shuffle. The time includes passing the handles through the parent process. Spill files
stay in the page cache. An untimed first run is compared with the input by a checksum of all values,
and must have each key in one partition; timed runs are checked by row count."""


def contests(settings: Settings) -> Iterator[Contest]:
    """In memory, and spilled."""
    scale = scaled(settings, 1)
    source = data.lineitem(settings.cache, scale)
    for where, limit_mib in LIMITS_MIB.items():
        start = partial(_trials, settings, source, int(scale * (limit_mib << 20)))
        group = [
            Contestant(kind, partial(start, kind), ours=kind == RETAINED)
            for kind in (RETAINED, COLLECTIVE)
        ]
        yield Contest(
            title=f"Write and read lineitem SF {scale:g} on two processes, {where}",
            unit="seconds",
            higher_is_better=False,
            groups=[group],
            targets={(RETAINED, COLLECTIVE): 0.9},
            remark=f"`memory_limit` is {limit_mib:,} MiB per node.",
        )


def spilled_of(settings: Settings, code: Path, kind: str = RETAINED) -> Contestant:
    """A spilled shuffle with the package in the folder ``code``."""
    scale = scaled(settings, 1)
    job = data.lineitem(settings.cache, scale), int(scale * (LIMITS_MIB["spilled"] << 20))
    return Contestant(kind, partial(_trials, settings, *job, kind, release.importing(code)))


@contextmanager
def _trials(
    settings: Settings, source: Path, limit_bytes: int, kind: str, inside: Sequence[str] = ()
) -> Iterator[Trial]:
    options = {
        "by": KEY,
        "partitions": PARTITIONS,
        "memory_limit": limit_bytes,
        "spill_dir": str(settings.scratch),
    }
    job = {"source": str(source), "retained": kind == RETAINED, "options": options}
    with ExitStack() as stack:
        workers, seeds = [], []
        for index in range(2):
            child = Child(
                "laminar_retained:worker",
                settings.logs,
                inside=inside,
                index=index,
                seeds=seeds,
                **job,
            )
            stack.callback(child.stop)
            workers.append(child)
            seeds.append(child.expect(TRIAL_TIMEOUT_SECONDS)["address"])
        rows = sum(child.expect(TRIAL_TIMEOUT_SECONDS)["rows"] for child in workers)
        (output := fresh_output(settings)).mkdir()
        _trial(workers, rows, str(output))
        verify(f"{kind} in {limit_bytes} bytes", output, f"from {scan(source)}", KEY, PARTITIONS)
        fresh_output(settings)  # or its write-back would run during the trials
        yield partial(_trial, workers, rows)


def _trial(workers: list[Child], rows: int, output: str | None = None) -> Sample:
    def step(**request: Any) -> list[dict[str, Any]]:
        for child in workers:
            child.send(**request)
        return [child.expect(TRIAL_TIMEOUT_SECONDS) for child in workers]

    started = time.monotonic()
    handles = [report["handle"] for report in step(output=output)]
    written = time.monotonic()
    reports = step(handles=handles)
    notes = {"writing": written - started, "reading": time.monotonic() - written}
    step(free=True)
    seconds = time.monotonic() - started
    check_delivery(rows, sum(report["rows"] for report in reports))
    return Sample(seconds, notes | {"MB spilled": sum(it["spilled"] for it in reports) / 1e6})
