"""Head-of-line blocking: one lane is stalled, and the others must keep their throughput."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.contest import Contest, Contestant, Notes, Sample
from benchmarks.process import Child, ChildError
from benchmarks.settings import Settings
from benchmarks.workload import stream_bytes

MIB = 1 << 20
ROWS = 10_000
VOLUME_MIB = 1024
WARM = 32
STEP_TIMEOUT_SECONDS = 60.0
KERNEL_BYTES_MIN = 64 * 1024
WINDOW_MIB = {"peer": 64, "channel": 8}
"""Larger than the socket buffers where those must fill; otherwise the default."""


@dataclass(frozen=True, slots=True)
class Lanes:
    """The lanes of a trial; a lane is a pair of a receiver and a channel."""

    flowing: list[list[str]]
    stalled: list[str]
    stop_process: bool
    """Whether the receiver of the stalled lane is stopped as a process."""
    window_bytes: int

    @property
    def receivers(self) -> dict[str, list[str]]:
        """The channels of every receiver, the flowing ones first."""
        found: dict[str, list[str]] = {}
        for peer, channel in (*self.flowing, self.stalled):
            found.setdefault(peer, []).append(channel)
        return found


PEERS = Lanes(
    flowing=[[f"receiver-{number}", "default"] for number in (1, 2, 3)],
    stalled=["receiver-4", "default"],
    stop_process=True,
    window_bytes=WINDOW_MIB["peer"] * MIB,
)
CHANNELS = Lanes(
    flowing=[["receiver-1", "flowing"]],
    stalled=["receiver-1", "stalled"],
    stop_process=False,
    window_bytes=WINDOW_MIB["channel"] * MIB,
)


def contests(settings: Settings) -> Iterator[Contest]:
    """One for receivers, one for channels."""
    yield _contest(
        settings,
        PEERS,
        "One of four receivers stops reading",
        ("fourth receiver stopped", "fourth receiver idle"),
        0.95,
        "One process sends to three receiver processes. A fourth is either idle, or paused with "
        "SIGSTOP with a full window, full socket buffers and a blocked `send_to`.",
    )
    yield _contest(
        settings,
        CHANNELS,
        "One of two channels to a receiver is not consumed",
        ("other channel stalled", "other channel idle"),
        0.9,
        "One process sends to one receiver on two channels. The stalled channel has a full "
        "window and a blocked `send_to`.",
    )


def _contest(
    settings: Settings,
    lanes: Lanes,
    title: str,
    names: tuple[str, str],
    target: float,
    remark: str,
) -> Contest:
    volume = VOLUME_MIB // (8 if settings.quick else 1)
    count = volume * MIB // stream_bytes(ROWS) // len(lanes.flowing)
    stalled, idle = names
    return Contest(
        title=title,
        unit="MiB/s",
        higher_is_better=True,
        has_peers=False,
        groups=[
            [
                Contestant.from_trial(
                    stalled, partial(_trial, settings.logs, lanes, count, fill=True), ours=True
                ),
                Contestant.from_trial(
                    idle, partial(_trial, settings.logs, lanes, count, fill=False)
                ),
            ]
        ],
        targets={(stalled, idle): target},
        remark=f"{remark} Throughput is that of the active channels, whose rows are counted.",
    )


def _trial(logs: Path, lanes: Lanes, count: int, *, fill: bool) -> Sample:
    volume: dict[str, Any] = {"rows": ROWS, "warm": WARM, "window_bytes": lanes.window_bytes}
    with ExitStack() as stack:

        def start(entry: str, **parameters: Any) -> Child:
            child = Child(f"laminar_stalled:{entry}", logs, **parameters, **volume)
            stack.callback(child.stop)
            return child

        receivers = {
            peer: start(
                "receiver",
                me=peer,
                count=count if peer in _flowing(lanes) else 0,
                channels=channels,
            )
            for peer, channels in lanes.receivers.items()
        }
        addresses = {
            peer: receiver.expect(STEP_TIMEOUT_SECONDS)["address"]
            for peer, receiver in receivers.items()
        }
        sender = start(
            "sender",
            addresses=addresses,
            count=count,
            flowing=lanes.flowing,
            stalled=lanes.stalled,
            fill=fill,
        )
        for child in (sender, *receivers.values()):
            child.expect(STEP_TIMEOUT_SECONDS)
        notes: Notes = {}
        if fill:
            if lanes.stop_process:
                stack.enter_context(stopped(receivers[lanes.stalled[0]]))
            sender.send(fill=True)
            notes = _stalled_bytes(sender.expect(STEP_TIMEOUT_SECONDS), lanes)
        sender.send(go=True)
        started = sender.expect(STEP_TIMEOUT_SECONDS)["started"]
        ended = max(
            receivers[peer].expect(STEP_TIMEOUT_SECONDS)["ended"] for peer in _flowing(lanes)
        )
    return Sample(count * len(lanes.flowing) * stream_bytes(ROWS) / MIB / (ended - started), notes)


def _flowing(lanes: Lanes) -> set[str]:
    return {peer for peer, _ in lanes.flowing}


@contextmanager
def stopped(child: Child) -> Iterator[None]:
    """Pause the process with SIGSTOP, so that it does not even read its socket buffers."""
    os.kill(child.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.kill(child.pid, signal.SIGCONT)


def _stalled_bytes(report: dict[str, Any], lanes: Lanes) -> Notes:
    """The bytes in the window and the kernel. Raises :class:`ChildError` unless they are full."""
    window, kernel = report["window_used"], report["in_kernel"]
    if window < lanes.window_bytes / 2:
        raise ChildError(f"only {window:,} of {lanes.window_bytes:,} bytes of the window are used")
    if lanes.stop_process and not KERNEL_BYTES_MIN <= kernel < window:
        raise ChildError(f"the kernel holds {kernel:,} of {window:,} bytes: it is not full")
    return {"window, MiB": window / MIB, "in the kernel, MiB": kernel / MIB}
