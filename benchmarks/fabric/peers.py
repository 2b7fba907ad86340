"""The CPU time that one node spends on a row, by the number of its peers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks.contest import Contest, Contestant, Measure, Sample, Trial
from benchmarks.fabric.rows import COLLECTIVE, EXCHANGE, RETAINED
from benchmarks.fabric.star import Star, started
from benchmarks.process import Child
from benchmarks.settings import Settings

BASELINE = 8
TARGETS = {100: 1 / 2, 1000: 1 / 2}
BATCHES, BATCHES_QUICK = 256, 16
RECEIVING = "receiving, ns per row"
METHOD = f"""\
The measured node has its own process and default settings, and all its peers share another process.
Each is the data plane of a node, with shared-key authentication, on uvloop. There is no gossip or
control bus, and peers are connected only to the measured node. Connections are open beforehand:
the warm-up opens those on which readers fetch retained output.

The input is {2 * BATCHES} MiB of rows with eight int64 columns, in batches of 2 MiB; none spill.
The figures are the user and kernel time of all threads of the measured process, including the
opening and closing of channels, and keepalives. Row counts and key sums are checked."""
REMARKS = {
    EXCHANGE: (
        "Sending: the node passes each batch to `Exchange.send`, and consumes its own share. "
        "Receiving: each peer sends frames of the sizes that it got from the node."
    ),
    COLLECTIVE: (
        "One partition per node. Sending: the node inserts all rows, finishes and reads its own "
        "partition. Receiving: each peer sends frames of the sizes that it got from the node, "
        "which buffers and reads them."
    ),
    RETAINED: (
        "Sending: the node writes one output with a partition per peer, and serves their "
        "concurrent reads. Receiving: each peer holds an equal share of the rows as one partition, "
        "and the node unpickles the handles and fetches all in one read."
    ),
}


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each kind of shuffle."""
    for kind, remark in REMARKS.items():
        group = [
            Contestant(_name(peers), partial(trials, settings, kind, peers), ours=peers in TARGETS)
            for peers in (BASELINE, *TARGETS)
        ]
        yield Contest(
            title=f"CPU per row by number of peers: {kind}",
            unit="sending, ns per row",
            higher_is_better=False,
            groups=[group],
            targets={(_name(peers), _name(BASELINE)): ratio for peers, ratio in TARGETS.items()},
            measures=[Measure(RECEIVING)],
            remark=remark,
        )


def _name(peers: int) -> str:
    return f"{peers:,} peers"


@contextmanager
def trials(settings: Settings, kind: str, peers: int) -> Iterator[Trial]:
    """Each trial sends, and then receives."""
    with started(settings.logs, peers, BATCHES_QUICK if settings.quick else BATCHES) as star:
        if kind == RETAINED:
            yield partial(_retained, star)
        elif kind == EXCHANGE:
            yield partial(_pushed, star, "send_to_exchange", "receive_from_exchange")
        else:
            yield partial(_pushed, star, "send", "receive")


def _pushed(star: Star, send: str, receive: str) -> Sample:
    """``send`` and ``receive`` are methods of the hub."""
    sending = _ns_per_row(star, partial(star.call_both, send, "receive"))
    receiving = _ns_per_row(star, partial(star.call_both, receive, "send"))
    return Sample(sending, {RECEIVING: receiving})


def _retained(star: Star) -> Sample:
    def read(reader: Child, handles: str) -> None:
        star.call(reader, "read", handles=handles)

    sending = _ns_per_row(star, lambda: read(star.peers, star.call(star.hub, "write")))
    handles = star.call(star.peers, "write")
    return Sample(sending, {RECEIVING: _ns_per_row(star, partial(read, star.hub, handles))})


def _ns_per_row(star: Star, move_rows: Callable[[], None]) -> float:
    before = star.call(star.hub, "cpu_seconds")
    move_rows()
    seconds = star.call(star.hub, "cpu_seconds") - before
    return seconds * 1e9 / star.finish_round()
