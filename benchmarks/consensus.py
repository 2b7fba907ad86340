"""Write throughput and leader failover: Laminar's log and etcd, three replicas each."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks import release
from benchmarks.contest import Contest, Contestant, Measure, Sample, Trial
from benchmarks.replicas import EtcdReplicas, LaminarReplicas, Replicas
from benchmarks.settings import Settings

OURS, ETCD = "Laminar's log", "etcd"
KINDS: dict[str, Callable[[Path, Settings], Replicas]] = {OURS: LaminarReplicas, ETCD: EtcdReplicas}
WRITERS = 64
SECONDS = 2.0
KILLS = 3
ONE = "writes/s, 1 writer"
TARGET = 1 / 3
"""As a fraction of etcd's write rate."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Write throughput and failover."""
    yield _contest(
        "Replicated log: writes to three nodes",
        f"writes/s, {WRITERS} writers",
        partial(_write, seconds=SECONDS / 10 if settings.quick else SECONDS),
        settings,
        higher_is_better=True,
        target=TARGET,
        measures=[
            Measure(ONE, higher_is_better=True, target=TARGET),
            *(Measure(_latency(writers, p)) for writers in (WRITERS, 1) for p in ("p50", "p99")),
        ],
        remark=(
            "Values of 100 bytes, acknowledged when two of three processes have synced them to "
            "the same disk. On both sides the writers share a separate process with one "
            "connection to the leader: etcd's Go client, or Python on Laminar's control bus. The "
            "revision must advance by the number of acknowledged writes. etcd also maintains a "
            "multi-version store on disk; Laminar's state machine is a dict."
        ),
    )
    yield _contest(
        "Replicated log: leader failover",
        "seconds until the new leader commits",
        partial(_kill, kills=1 if settings.quick else KILLS),
        settings,
        higher_is_better=False,
        target=1.0,
        measures=[],
        remark=(
            f"Each trial is the median of {KILLS} SIGKILLs. Both have their default election "
            "timeout."
        ),
    )


def writes_of(settings: Settings, code: Path) -> Contestant:
    """The write contest's Laminar, imported from the folder ``code``."""
    kind = partial(LaminarReplicas, inside=release.importing(code))
    trial = partial(_write, seconds=SECONDS)
    return Contestant(OURS, partial(_start_replicas, code.name, kind, trial, settings))


def _contest(
    title: str,
    unit: str,
    trial: Callable[[Replicas], Sample],
    settings: Settings,
    *,
    higher_is_better: bool,
    target: float,
    measures: list[Measure],
    remark: str,
) -> Contest:
    return Contest(
        title=title,
        unit=unit,
        higher_is_better=higher_is_better,
        groups=[
            [
                Contestant(
                    name, partial(_start_replicas, name, kind, trial, settings), ours=name == OURS
                )
                for name, kind in KINDS.items()
            ]
        ],
        targets={(OURS, ETCD): target},
        measures=measures,
        remark=remark,
        warm_ups=0,
    )


@contextmanager
def _start_replicas(
    name: str,
    kind: Callable[[Path, Settings], Replicas],
    trial: Callable[[Replicas], Sample],
    settings: Settings,
) -> Iterator[Trial]:
    folder = settings.scratch / "consensus" / name.partition("'")[0]
    shutil.rmtree(folder, ignore_errors=True)
    replicas = kind(folder, settings)
    try:
        replicas.start()
        yield partial(trial, replicas)
    finally:
        replicas.stop()


def _latency(writers: int, percentile: str) -> str:
    return f"{percentile}, ms, {writers} writer{'s' * (writers > 1)}"


def _write(replicas: Replicas, seconds: float) -> Sample:
    many, one = (replicas.write(writers, seconds) for writers in (WRITERS, 1))
    notes = {
        _latency(writers, percentile): result[percentile] * 1000
        for writers, result in ((WRITERS, many), (1, one))
        for percentile in ("p50", "p99")
    }
    return Sample(many["rate"], {ONE: one["rate"], **notes})


def _kill(replicas: Replicas, kills: int) -> Sample:
    return Sample(median(replicas.fail_over() for _ in range(kills)))
