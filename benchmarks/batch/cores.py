"""What limits a file shuffle on many cores: CPU time per row, and the GIL."""

from __future__ import annotations

import resource
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from benchmarks import data, gil, release
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import KEY, PARTITIONS, our_trial, peer_trial, scaled
from benchmarks.release import PREVIOUS, PROJECT
from benchmarks.settings import Settings

CORES, MANY_PARTITIONS = 32, 64
DEFAULT, THREADED, POLARS = "Laminar, default", "Laminar, 8 × 4", f"polars, {CORES} threads"
THREADED_OPTIONS = ("--workers=8", "--threads=4")
PROCESS_OPTIONS = (f"--workers={CORES}", "--memory-limit=512MiB")
GIL_UNIT, GIL_PERCENT_MAX = "% of CPU time", 10.0


def contests(settings: Settings) -> Iterator[Contest]:
    """Without warm-ups, because the figures hardly depend on caches."""
    small, large = scaled(settings, 1), scaled(settings, 10)
    source = data.lineitem(settings.cache, large)
    run = partial(_shuffle, source, settings, MANY_PARTITIONS)
    polars = partial(peer_trial, "polars:parquet", source, KEY, settings, MANY_PARTITIONS, CORES)

    def cpu(options: Sequence[str], root: Path = PROJECT) -> Sample:
        return cpu_seconds(partial(run, options, root))

    group = [
        Contestant.from_trial(THREADED, partial(cpu, THREADED_OPTIONS), ours=True),
        Contestant.from_trial(POLARS, partial(cpu_seconds, polars)),
        Contestant.from_trial(DEFAULT, partial(cpu, ()), ours=True),
        release.previous(partial(cpu, PROCESS_OPTIONS), f"{PREVIOUS}, {CORES} workers"),
    ]
    yield Contest(
        title=f"CPU time: lineitem SF {large:g} into {MANY_PARTITIONS}",
        unit="CPU seconds",
        higher_is_better=False,
        groups=[group],
        targets={(THREADED, POLARS): 1.1},
        remark=(
            "User and system time of all processes. 8 × 4 is `--workers 8 --threads 4`; the "
            f"release has 512 MiB per worker. With fewer than {CORES} cores, this shows the work "
            "that more threads and processes add, but not how they scale. Outputs are checked as "
            "in the file shuffle."
        ),
        warm_ups=0,
    )

    def default_share(root: Path) -> Sample:
        return gil.held_percent(partial(_shuffle, lineitem, settings, PARTITIONS, (), root))

    lineitem = data.lineitem(settings.cache, small)
    yield _gil_contest(
        f"SF {small:g} into {PARTITIONS}",
        Contestant.from_trial(DEFAULT, partial(default_share, PROJECT), ours=True),
        release.previous(default_share),
    )
    threaded_share = partial(gil.held_percent, partial(run, THREADED_OPTIONS, PROJECT))
    yield _gil_contest(
        f"SF {large:g} into {MANY_PARTITIONS}",
        Contestant.from_trial(THREADED, threaded_share, ours=True),
    )


def _gil_contest(case: str, *group: Contestant) -> Contest:
    return Contest(
        title=f"CPU time that holds the GIL: lineitem {case}",
        unit=GIL_UNIT,
        higher_is_better=False,
        groups=[group],
        ceilings={None: GIL_PERCENT_MAX},
        remark=(
            "A `SIGPROF` handler in each worker records, for every 4 ms of CPU time, whether the "
            "running thread holds the GIL. Samples during imports are not counted."
        ),
        warm_ups=0,
    )


def _shuffle(
    source: Path, settings: Settings, partitions: int, options: Sequence[str], *folders: Path
) -> Sample:
    laminar = release.command(*folders)
    return our_trial(source, KEY, settings, partitions, None, options=options, laminar=laminar)


def cpu_seconds(trial: Trial) -> Sample:
    """The CPU time of the processes that ``trial`` waits for, and of those that they wait for."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    sample = trial()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    user, system = after.ru_utime - before.ru_utime, after.ru_stime - before.ru_stime
    return Sample(user + system, {"system": system, "elapsed": sample.value})
