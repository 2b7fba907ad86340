"""A file shuffle on rate-limited hosts: seconds, and bytes on the wire."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks import data, release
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
from benchmarks.process import Child, PeerMissing
from benchmarks.settings import Settings

HOSTS = ("a", "b", "c")
HEAD = HOSTS[0]
MBIT = 100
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
    """The one contest."""
    scale = scaled(settings, 1)
    lineitem = data.lineitem(settings.cache, scale)
    ours = Contestant.from_trial(OURS, partial(_cluster_trial, lineitem, settings), ours=True)
    dask = [Contestant.from_trial(it, partial(_dask_trial, it, lineitem, settings)) for it in DASK]
    yield Contest(
        title=f"Three hosts at {MBIT} Mbit/s: lineitem SF {scale:g} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, *dask]],
        targets={(OURS, name): 4.0 for name in DASK},
        measures=[Measure(WIRE)],
        ceilings={WIRE: 0.6},
        remark=(
            "From the start of the client process to its end. Laminar has its default options, so "
            "it encrypts; Dask does not. Dask uses Arrow-backed columns, and its cluster has "
            "already imported `dask.dataframe`. It runs with its default of uncompressed "
            "connections, and with zstd."
        ),
        warm_ups=0,
    )


def _cluster_trial(source: Path, settings: Settings) -> Sample:
    with _cluster(settings) as (lan, scheduler):
        before = _sent_bytes(lan)
        sample = our_trial(
            source,
            KEY,
            settings,
            workers=None,
            options=["--on", "dask", "--scheduler", scheduler],
            laminar=[*lan.inside(HEAD), *release.command()],
        )
        return _with_wire(sample.value, _sent_bytes(lan) - before, source)


def _dask_trial(name: str, source: Path, settings: Settings) -> Sample:
    output = fresh_output(settings)
    with _cluster(settings, dataframes=True, compression=DASK[name]) as (lan, scheduler):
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
def _cluster(settings: Settings, **options: object) -> Iterator[tuple[Lan, str]]:
    """Hosts with a Dask cluster, and its address."""
    if unsupported_reason := probe_support().unsupported_reason:
        raise PeerMissing(f"no hosts can be made: {unsupported_reason}")
    if shutil.which("tc") is None:
        raise PeerMissing("the command tc is not installed (iproute2)")
    with Lan(*HOSTS) as lan, ExitStack() as stack:

        def start(role: str, host: str) -> Child:
            child = Child(
                f"dask_hosts:{role}",
                settings.logs,
                inside=[*lan.inside(host), *release.importing()],
                host=lan.ip(host),
                scheduler=scheduler,
                scratch=str(settings.scratch),
                **options,
            )
            stack.callback(child.stop)
            return child

        scheduler = f"tcp://{lan.addr(HEAD, 8786)}"
        for host in HOSTS:
            lan.limit(host, MBIT)
        for child in [start("scheduler", HEAD), *(start("worker", host) for host in HOSTS)]:
            child.expect(START_TIMEOUT_SECONDS)
        yield lan, scheduler


def _sent_bytes(lan: Lan) -> int:
    return sum(map(lan.sent_bytes, HOSTS))


def _with_wire(seconds: float, sent_bytes: int, source: Path) -> Sample:
    size = sum(file.stat().st_size for file in source.glob("*.parquet"))
    return Sample(seconds, {WIRE: sent_bytes / size, WIRE_MB: sent_bytes / 1e6})
