"""The memory that a node allocates while its peers, or its own consumer, are stalled."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.fabric.rows import COLLECTIVE
from benchmarks.fabric.star import Star, started
from benchmarks.settings import Settings

PEERS, PEERS_QUICK = 100, 4
MIB = 1 << 20
CEILING_MIB = 256
PEAK, RESIDENT = "peak allocated", "peak resident growth"
METHOD = """\
The processes are those of the contest with many peers, restarted for each trial. A stalled node
keeps its connections but consumes nothing. Rows are sent in batches of 2 MiB, which the measured
node allocates one by one, until no send has completed for a second. After the measurement the stall
ends, and row counts and key sums are checked.

Allocated memory is that of Arrow's pool plus what `tracemalloc` reports for Python and numpy; its
peak is the sum of their two peaks. The figures of `node.shuffle` include the rows that it is
collecting and its own partition. None includes the kernel's socket buffers."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest, with a row for each kind of stall."""
    peers = PEERS_QUICK if settings.quick else PEERS
    stalls = {
        f"{kind}, sender, {which} stalled": partial(_stall_peers, method, stalled)
        for kind, method in {"exchange": "start_exchange", COLLECTIVE: "start_shuffle"}.items()
        for which, stalled in {"one peer": 1, "all peers": peers}.items()
    } | {"exchange, stalled receiver": _stall_hub}
    group = [
        Contestant.from_trial(name, partial(_trial, settings, peers, stall), ours=True)
        for name, stall in stalls.items()
    ]
    yield Contest(
        title=f"Memory during a stall: {peers} peers, default settings",
        unit="MiB allocated",
        higher_is_better=False,
        groups=[group],
        ceilings={None: CEILING_MIB, RESIDENT: CEILING_MIB},
        warm_ups=0,
    )


def _stall_peers(method: str, stalled: int, star: Star) -> None:
    star.call(star.peers, "start_receiving", stalled=stalled)
    star.call(star.hub, method)
    star.call(star.hub, "wait_blocked")


def _stall_hub(star: Star) -> None:
    star.call(star.hub, "start_exchange", stalled=True)
    star.call(star.peers, "start_sending")
    star.call(star.peers, "wait_blocked")


def _trial(settings: Settings, peers: int, stall: Callable[[Star], None]) -> Sample:
    with started(settings.logs, peers, batches=0) as star:
        star.call(star.hub, "trace_memory")
        stall(star)
        used = star.call(star.hub, "memory")
        star.call_both("resume", "resume")
        star.finish_round()
    return Sample(used["held"] / MIB, {PEAK: used["peak"] / MIB, RESIDENT: used["resident"] / MIB})
