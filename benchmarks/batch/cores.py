"""What limits a file shuffle on many cores: the CPU time that many threads and processes add."""

from __future__ import annotations

import resource
from collections.abc import Iterator, Sequence
from functools import partial

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import KEY, our_trial, peer_trial, scaled
from benchmarks.settings import Settings

CORES, MANY_PARTITIONS = 32, 64
DEFAULT, THREADED, POLARS = "Laminar, default", "Laminar, 8 × 4", f"polars, {CORES} threads"
THREADED_OPTIONS = ("--workers=8", "--threads=4")


def contests(settings: Settings) -> Iterator[Contest]:
    """Without warm-ups, because the figures hardly depend on caches."""
    scale = scaled(settings, 10)
    job = (data.lineitem(settings.cache, scale), KEY, settings, MANY_PARTITIONS)
    polars = partial(peer_trial, "polars:parquet", *job, CORES)

    def cpu(options: Sequence[str]) -> Sample:
        return cpu_seconds(partial(our_trial, *job, None, options=options))

    group = [
        Contestant.from_trial(THREADED, partial(cpu, THREADED_OPTIONS), ours=True),
        Contestant.from_trial(POLARS, partial(cpu_seconds, polars)),
        Contestant.from_trial(DEFAULT, partial(cpu, ()), ours=True),
    ]
    yield Contest(
        title=f"CPU time: lineitem SF {scale:g} into {MANY_PARTITIONS}",
        unit="CPU seconds",
        higher_is_better=False,
        groups=[group],
        targets={(THREADED, POLARS): 1.1},
        remark=(
            "User and system time of all processes. 8 × 4 is `--workers 8 --threads 4`. With fewer "
            f"than {CORES} cores, this shows the work that more threads and processes add, but not "
            "how they scale. Outputs are checked as in the file shuffle."
        ),
        warm_ups=0,
    )


def cpu_seconds(trial: Trial) -> Sample:
    """The CPU time of the processes that ``trial`` waits for, and of those that they wait for."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    sample = trial()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    user, system = after.ru_utime - before.ru_utime, after.ru_stime - before.ru_stime
    return Sample(user + system, {"system": system, "elapsed": sample.value})
