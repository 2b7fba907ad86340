"""One connection, Arrow batches, two processes on loopback TCP: MiB per second.

Laminar's peers authenticate each other by a key, and in rows of their own by TLS, which
encrypts what they send.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks.contest import Contest
from benchmarks.sender_receiver import sender_receiver
from benchmarks.settings import Settings
from benchmarks.workload import stream_bytes
from laminar.testing.certificates import Authority

MIB = 1 << 20
NODES = ("a", "b")
TLS = "Laminar, asyncio, TLS"
STREAM_MIB = {10_000: 2048, 1_000: 1024}
"""How much a trial sends, by rows in a batch."""
WARM_SHARE = 8
BACKENDS = ("asyncio", "asyncio+uvloop", "trio")
FLIGHT = "Arrow Flight DoPut"
PLAIN = "plain loop of sendmsg and recv_into"
TARGETS = {
    10_000: {FLIGHT: 3.0, PLAIN: 0.8},
    1_000: {FLIGHT: 2.5},
}
METHOD = """\
One process sends 32 distinct batches in turn. Each receiver decodes every batch, counts the rows
and compares the last batch with the one sent. The plain loop has no flow control, reconnection or
channels. Only Laminar authenticates its peer, and only the TLS row is encrypted. A batch has an
int64, two float64 and a string. A trial follows a warm-up on the same connection."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest for each size of batch."""
    folder = certificates(settings)
    for rows in STREAM_MIB:
        rate, volume = workload(settings, rows)
        size = stream_bytes(rows)
        logs = settings.logs
        group = [
            sender_receiver(
                f"Laminar, {b}", "laminar:stream", logs, rate, ours=True, backend=b, **volume
            )
            for b in BACKENDS
        ]
        group += [
            sender_receiver(
                TLS,
                "laminar:stream",
                logs,
                rate,
                backend="asyncio",
                certificates=str(folder),
                **volume,
            ),
            sender_receiver(FLIGHT, "flight:stream", logs, rate, **volume),
            sender_receiver(PLAIN, "sockets:stream", logs, rate, **volume),
            sender_receiver("pyzmq PUSH/PULL", "zeromq:stream", logs, rate, **volume),
        ]
        yield Contest(
            title=f"One connection, batches of {rows:,} rows ({size / 1000:.0f} KB)",
            unit="MiB/s",
            higher_is_better=True,
            groups=[group],
            targets={
                ("Laminar, asyncio", theirs): times for theirs, times in TARGETS[rows].items()
            },
        )


def workload(settings: Settings, rows: int) -> tuple[Callable[[float], float], dict[str, int]]:
    """The function from seconds to MiB/s, and the parameters of both processes."""
    size = stream_bytes(rows)
    count = STREAM_MIB[rows] * MIB // size // (8 if settings.quick else 1)
    volume = {"rows": rows, "warm": count // WARM_SHARE, "count": count}
    return lambda seconds: count * size / MIB / seconds, volume


def certificates(settings: Settings, nodes: Sequence[str] = NODES) -> Path:
    """A folder with the certificates of the nodes, and of their authority."""
    folder = settings.scratch / "certificates"
    folder.mkdir(parents=True, exist_ok=True)
    authority = Authority(folder)
    for node in nodes:
        authority.certify(node)
    return folder
