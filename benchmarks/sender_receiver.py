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
    **parameters: Any,
) -> Contestant:
    """A contestant whose every trial starts a fresh ``<entry>_receiver`` and ``<entry>_sender``.

    ``per_second`` turns the seconds that a trial took into the contest's unit.
    """
    trial = partial(_trial, entry, logs, per_second, parameters)
    return Contestant.from_trial(name, trial, ours=ours)


def _trial(
    entry: str,
    logs: Path,
    per_second: Callable[[float], float],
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
        sender.send(go=True)
        started = sender.expect(STEP_TIMEOUT_SECONDS)["started"]
        ended = receiver.expect(STEP_TIMEOUT_SECONDS)["ended"]
        return Sample(per_second(ended - started))
