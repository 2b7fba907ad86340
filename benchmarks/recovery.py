"""The cost of a worker failure: Parquet to Parquet, with and without a SIGKILL half-way."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from functools import partial

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.parquet import KEY, PARTITIONS, SCALE, SCALE_QUICK, our_trial, peer_trial
from benchmarks.process import ChildError, descendants
from benchmarks.settings import Settings

OURS, DASK, SPARK = "laminar shuffle", "Dask to_parquet", "Spark write.parquet"
WORKER_MARKERS = {
    OURS: "laminar shuffle",
    DASK: "--multiprocessing-fork",
    SPARK: "CoarseGrainedExecutorBackend",
}
"""Text that only the command line of a worker process contains."""

WITHOUT, MORE = "without a kill", "added seconds"
MORE_SECONDS_MIN = 0.1
"""Less than this is noise, and a ratio needs a positive value."""

REPEATS = 3
RETRY_SECONDS = 0.1


def contests(settings: Settings) -> Iterator[Contest]:
    """Laminar against each of two peers that recover from the loss of a process."""
    scale = SCALE_QUICK if settings.quick else SCALE
    source = data.lineitem(settings.cache, scale)
    trials: dict[str, Callable[[], Sample]] = {
        OURS: partial(our_trial, source, KEY, settings),
        DASK: partial(peer_trial, "dask:parquet", source, KEY, settings),
        SPARK: partial(peer_trial, "spark:parquet_by_processes", source, KEY, settings),
    }
    ours, *peers = (
        Contestant.from_trial(name, partial(_trial, name, run), ours=name == OURS)
        for name, run in trials.items()
    )
    yield Contest(
        title=f"One of two workers killed half-way: lineitem SF {scale:g} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, peer] for peer in peers],
        measures=[Measure(MORE)],
        remark=(
            "Parquet to Parquet, whole processes. Each trial is an undisturbed run, followed by "
            "one in which a worker gets a SIGKILL after half of that time. Spark runs as "
            "`local-cluster`, so that its executors are processes. The first output is checked "
            "by checksum, later ones by row count."
        ),
        repeats=min(REPEATS, settings.repeats),
        warm_ups=0,
    )


def _trial(name: str, run: Callable[[], Sample]) -> Sample:
    without = run().value
    killed: list[int] = []
    ended = threading.Event()

    def kill() -> None:
        delay = without / 2
        while not killed and not ended.wait(delay):  # a short run is still starting half-way
            _kill_one(WORKER_MARKERS[name], killed)
            delay = RETRY_SECONDS

    killer = threading.Thread(target=kill)
    killer.start()
    try:
        seconds = run().value
    finally:
        ended.set()
        killer.join()
    if not killed:
        raise ChildError(f"{name} had no worker process to kill after {without / 2:.1f} s")
    return Sample(seconds, {WITHOUT: without, MORE: max(MORE_SECONDS_MIN, seconds - without)})


def _kill_one(marker: str, killed: list[int]) -> None:
    workers = [one for one in descendants(os.getpid()) if marker in " ".join(one.cmdline())]
    workers = [one for one in workers if one.ppid() != os.getpid()]  # forks share a command line
    for worker in workers[-1:]:
        worker.kill()
        killed.append(worker.pid)
