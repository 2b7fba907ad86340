"""A file shuffle on rate-limited hosts: seconds, and bytes on the wire."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks import data, release, shapes
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.lan import Lan, probe_support
from benchmarks.parquet import (
    KEY,
    OURS,
    PARTITIONS,
    TRIAL_TIMEOUT_SECONDS,
    fresh_output,
    our_trial,
    scaled,
)
from benchmarks.process import Child, ChildError, PeerMissing
from benchmarks.release import PREVIOUS, PROJECT
from benchmarks.settings import Settings

HOSTS = ("a", "b", "c")
HEAD = HOSTS[0]
MBIT, SLOW_MBIT = 100, 25
NOISE_BYTES = 300_000_000
START_TIMEOUT_SECONDS = 120.0
DASK = {"Dask P2P": None, "Dask P2P, zstd": "zstd"}
"""By name: its ``distributed.comm.compression``."""
WIRE, WIRE_MB = "wire bytes / input bytes", "MB on the wire"

METHOD = (
    "Three network namespaces on a bridge are the hosts. Each sends at the stated rate and "
    "runs a Dask worker with one thread; the first also runs the scheduler and the client. All "
    "share this machine's cores and disk, so reading and writing files uses no network. Every "
    "trial has a new cluster, whose start is not timed. Wire bytes are what the three interfaces "
    "sent, with all headers. Outputs are checked as in the file shuffle."
)


def contests(settings: Settings) -> Iterator[Contest]:
    """Two cases that compression is for, and two in which it must cost nothing."""
    scale = scaled(settings, 1)
    lineitem = data.lineitem(settings.cache, scale)
    dask = [Contestant.from_trial(it, partial(_dask_trial, it, lineitem, settings)) for it in DASK]
    yield Contest(
        title=f"Three hosts at {MBIT} Mbit/s: lineitem SF {scale:g} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[*_both(partial(_cluster_trial, lineitem, KEY, settings)), *dask]],
        targets={(OURS, PREVIOUS): 2.2, **{(OURS, name): 4.0 for name in DASK}},
        measures=[Measure(WIRE)],
        ceilings={WIRE: 0.6},
        remark=(
            "From the start of the client process to its end. Laminar has its default options, so "
            "it encrypts; the others do not. Dask uses Arrow-backed columns, and its cluster has "
            "already imported `dask.dataframe`. It runs with its default of uncompressed "
            "connections, and with zstd."
        ),
        warm_ups=0,
    )
    yield Contest(
        title=f"Three hosts at {SLOW_MBIT} Mbit/s: lineitem SF {scale:g} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[_both(partial(_cluster_trial, lineitem, KEY, settings, mbit=SLOW_MBIT))],
        measures=[Measure(WIRE)],
        remark="The same job where the link, not the shared cores, limits the compressed rows too.",
        warm_ups=0,
    )
    size = int(scaled(settings, NOISE_BYTES))
    noise = shapes.noise(settings.cache, size)
    yield Contest(
        title=f"Three hosts at {MBIT} Mbit/s: {size / 1e6:g} MB of incompressible rows",
        unit="seconds",
        higher_is_better=False,
        groups=[_both(partial(_cluster_trial, noise, shapes.KEY, settings))],
        targets={(OURS, PREVIOUS): 0.97},
        measures=[Measure(WIRE)],
        remark=f"{shapes.NOISE_COLUMNS} columns of random 64-bit integers; default options.",
        warm_ups=0,
    )
    yield Contest(
        title=f"Loopback: lineitem SF {scale:g} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[_both(partial(_loopback_trial, lineitem, settings))],
        targets={(OURS, PREVIOUS): 0.97},
        remark="Two local workers, without a cluster or a rate limit.",
    )


def _both(trial: Callable[[Path], Sample]) -> list[Contestant]:
    return [
        Contestant.from_trial(OURS, partial(trial, PROJECT), ours=True),
        release.previous(trial),
    ]


def _loopback_trial(source: Path, settings: Settings, root: Path) -> Sample:
    return our_trial(source, KEY, settings, laminar=release.command(root))


def _cluster_trial(
    source: Path, by: str, settings: Settings, root: Path, mbit: int = MBIT
) -> Sample:
    with _cluster(settings, root, mbit) as (lan, scheduler):
        before = _sent_bytes(lan)
        sample = our_trial(
            source,
            by,
            settings,
            workers=None,
            options=["--on", "dask", "--scheduler", scheduler],
            laminar=[*lan.inside(HEAD), *release.command(root)],
        )
        return _with_wire(sample.value, _sent_bytes(lan) - before, source)


def _dask_trial(name: str, source: Path, settings: Settings) -> Sample:
    output = fresh_output(settings)
    with _cluster(settings, PROJECT, dataframes=True, compression=DASK[name]) as (lan, scheduler):
        before, started = _sent_bytes(lan), time.monotonic()
        client = Child(
            "dask_hosts:shuffle",
            settings.logs,
            inside=[*lan.inside(HEAD), *release.importing()],
            scheduler=scheduler,
            source=str(source),
            by=KEY,
            partitions=PARTITIONS,
            output=str(output),
        )
        try:
            client.expect(TRIAL_TIMEOUT_SECONDS)
            seconds = client.wait(TRIAL_TIMEOUT_SECONDS) - started
        finally:
            client.stop()
        sent = _sent_bytes(lan) - before
    verify(name, output, f"from {scan(source)}", KEY, PARTITIONS)
    return _with_wire(seconds, sent, source)


@contextmanager
def _cluster(
    settings: Settings, root: Path, mbit: int = MBIT, **options: object
) -> Iterator[tuple[Lan, str]]:
    """Hosts with a Dask cluster that imports Laminar from ``root``, and its address."""
    if unsupported_reason := probe_support().unsupported_reason:
        raise PeerMissing(f"no hosts can be made: {unsupported_reason}")
    if shutil.which("tc") is None:
        raise PeerMissing("the command tc is not installed (iproute2)")
    with Lan(*HOSTS) as lan, ExitStack() as stack:

        def start(role: str, host: str) -> Child:
            child = Child(
                f"dask_hosts:{role}",
                settings.logs,
                inside=[*lan.inside(host), *release.importing(root)],
                host=lan.ip(host),
                scheduler=scheduler,
                scratch=str(settings.scratch),
                **options,
            )
            stack.callback(child.stop)
            return child

        scheduler = f"tcp://{lan.addr(HEAD, 8786)}"
        for host in HOSTS:
            lan.limit(host, mbit)
        for child in [start("scheduler", HEAD), *(start("worker", host) for host in HOSTS)]:
            found = Path(child.expect(START_TIMEOUT_SECONDS)["laminar"])
            if found.parents[1] != root:
                raise ChildError(f"{child.entry} imports {found}, expected the package in {root}")
        yield lan, scheduler


def _sent_bytes(lan: Lan) -> int:
    return sum(map(lan.sent_bytes, HOSTS))


def _with_wire(seconds: float, sent_bytes: int, source: Path) -> Sample:
    size = sum(file.stat().st_size for file in source.glob("*.parquet"))
    return Sample(seconds, {WIRE: sent_bytes / size, WIRE_MB: sent_bytes / 1e6})
