"""A trial with a sender process and a receiver process.

The connection is established and warmed up before the clock starts. It runs from the sender's start
signal until the receiver has the last row; both read the system-wide monotonic clock, so no control
message between them is timed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from benchmarks.contest import Contestant, Sample
from benchmarks.process import Child

STEP_TIMEOUT_SECONDS = 60.0


def sender_receiver(
    name: str,
    entry: str,
    logs: Path,
    per_second: Callable[[float], float],
    *,
    ours: bool = False,
    profile: bool = False,
    **parameters: Any,
) -> Contestant:
    """A contestant whose every trial starts a fresh ``<entry>_receiver`` and ``<entry>_sender``.

    ``per_second`` turns the seconds that a trial took into the contest's unit. ``profile`` notes
    the CPU time of both.
    """
    trial = partial(_trial, entry, logs, per_second, profile, parameters)
    return Contestant.from_trial(name, trial, ours=ours)


def _trial(
    entry: str,
    logs: Path,
    per_second: Callable[[float], float],
    profile: bool,
    parameters: dict[str, Any],
) -> Sample:
    with ExitStack() as stack:
        receiver = Child(f"{entry}_receiver", logs, **parameters)
        stack.callback(receiver.stop)
        address = receiver.expect(STEP_TIMEOUT_SECONDS)["address"]
        sender = Child(f"{entry}_sender", logs, address=address, **parameters)
        stack.callback(sender.stop)
        sender.expect(STEP_TIMEOUT_SECONDS)
        receiver.expect(STEP_TIMEOUT_SECONDS)
        before = _cpu_seconds(sender, receiver)
        sender.send(go=True)
        started = sender.expect(STEP_TIMEOUT_SECONDS)["started"]
        ended = receiver.expect(STEP_TIMEOUT_SECONDS)["ended"]
        spent = {
            name: after - before[name] for name, after in _cpu_seconds(sender, receiver).items()
        }
        return Sample(per_second(ended - started), spent if profile else {})


def _cpu_seconds(sender: Child, receiver: Child) -> dict[str, float]:
    """The user and kernel CPU time of both processes so far."""
    found = {}
    for name, child in (("sender", sender), ("receiver", receiver)):
        times = psutil.Process(child.pid).cpu_times()
        found |= {f"{name}, user s": times.user, f"{name}, kernel s": times.system}
    return found
