"""Small memory limits, large inputs and odd ones: the peak RSS of the largest worker, in MiB."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pyarrow.dataset

from benchmarks import data, shapes
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import ChildError, laminar_command, run_command
from benchmarks.settings import Settings

KEY = "l_orderkey"
LIMIT_MIB = 512
SMALL_LIMIT_MIB, LONG_LIMIT_MIB = 128, 300
SCALES, SCALES_QUICK = (1.0, 10.0), (0.1, 1.0)
TIMEOUT_SECONDS = 900.0
SAMPLE_SECONDS = 0.05
MIB = 1 << 20
OUTSIDE, SECONDS = "measured externally", "seconds"


def contests(settings: Settings) -> Iterator[Contest]:
    """Two contests, without peers: inputs of two sizes, and of three shapes."""
    scales = SCALES_QUICK if settings.quick else SCALES
    runs = [
        Contestant.from_trial(
            f"laminar shuffle, SF {scale:g}",
            partial(_trial, data.lineitem(settings.cache, scale), KEY, LIMIT_MIB, settings),
            ours=True,
        )
        for scale in scales
    ]
    yield Contest(
        title=f"Bounded memory: lineitem with --memory-limit {LIMIT_MIB}MiB",
        unit="MiB, peak RSS of the largest worker",
        higher_is_better=False,
        groups=[[run] for run in runs],
        remark=(
            "The peak that `--json` reports, and the kernel's largest high-water mark for any "
            "process of the command. The output's row count is checked."
        ),
        repeats=1,
        warm_ups=0,
    )
    yield _shapes(settings)


def _shapes(settings: Settings) -> Contest:
    share = 10 if settings.quick else 1
    inputs = (
        ("800 columns", SMALL_LIMIT_MIB, shapes.wide(settings.cache, 100_000 // share)),
        ("100 kB strings", LONG_LIMIT_MIB, shapes.long_text(settings.cache, 10_000 // share)),
        (
            "one batch of 3 GB",
            SMALL_LIMIT_MIB,
            shapes.one_batch(settings.cache, 3 * 10**9 // share),
        ),
    )
    runs = [
        Contestant.from_trial(
            f"{name}, --memory-limit {limit_mib}MiB",
            partial(_trial, source, shapes.KEY, limit_mib, settings),
            ours=True,
        )
        for name, limit_mib, source in inputs
    ]
    return Contest(
        title="Bounded memory: many columns, long values, a huge record batch",
        unit="MiB, peak RSS of the largest worker",
        higher_is_better=False,
        groups=[[run] for run in runs],
        remark=(
            "A worker may use the limit plus 256 MiB. One Parquet page of the long strings needs "
            "287 MiB to decompress, so a smaller limit is refused."
        ),
        repeats=1,
        warm_ups=0,
    )


def _trial(source: Path, by: str, limit_mib: int, settings: Settings) -> Sample:
    output = settings.scratch / "memory"
    shutil.rmtree(output, ignore_errors=True)
    settings.scratch.mkdir(parents=True, exist_ok=True)
    command = [*laminar_command(), "shuffle", str(source), "--by", by, "--out", str(output)]
    command += ["--memory-limit", f"{limit_mib}MiB", "--workers", "2", "--json"]
    finished = run_command(command, timeout_seconds=TIMEOUT_SECONDS, sample_seconds=SAMPLE_SECONDS)
    kind = "parquet" if any(source.glob("*.parquet")) else "ipc"
    rows = pyarrow.dataset.dataset(source, format=kind).count_rows()
    if (written := pyarrow.dataset.dataset(output).count_rows()) != rows:
        raise ChildError(f"{written} of {rows} rows were written")
    shutil.rmtree(output)
    summary = json.loads(finished.stdout)
    return Sample(
        summary["peak_rss_bytes"] / MIB,
        {OUTSIDE: finished.peak_rss_bytes / MIB, SECONDS: summary["seconds"]},
    )
