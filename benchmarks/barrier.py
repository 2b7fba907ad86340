"""Barrier latency, from ``fan_out_barrier`` to alignment: eight peers and eight operators.

The peers share one process and the operators another: sixteen processes would measure contention
for two cores. There is no other system to compare with: Python's other shuffles have no barriers,
only the end of a stage.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import Child
from benchmarks.settings import Settings
from benchmarks.stats import percentile

NODES = 8
WINDOW_MIB = 1
CHECKPOINTS = {False: 500, True: 100}
CHECKPOINTS_QUICK = 10
WARM_CHECKPOINTS = 5
STEP_TIMEOUT_SECONDS = 60.0
LABELS = {False: "idle", True: "every data window full"}


def contests(settings: Settings) -> Iterator[Contest]:
    """The one contest: idle and loaded, one after the other."""
    yield Contest(
        title=f"Barrier latency over {NODES} peers",
        unit="ms, p50",
        higher_is_better=False,
        groups=[
            [
                Contestant.from_trial(
                    f"Laminar, {label}",
                    partial(
                        _trial,
                        settings.logs,
                        CHECKPOINTS_QUICK if settings.quick else CHECKPOINTS[full],
                        full=full,
                    ),
                    ours=True,
                )
            ]
            for full, label in LABELS.items()
        ],
        remark=(
            f"{NODES} peers in one process each call `fan_out_barrier` to {NODES} operators in "
            "another. Timed from the first call until the last operator receives the aligned "
            f"barrier, over {CHECKPOINTS[False]} checkpoints ({CHECKPOINTS[True]} under load). "
            f"Under load, each of the {NODES * NODES} channels has {WINDOW_MIB} MiB of unconsumed "
            "rows ahead of the barrier, so the flow-control window bounds the latency."
        ),
    )


def _trial(logs: Path, checkpoints: int, *, full: bool) -> Sample:
    shared: dict[str, Any] = {
        "peers": [f"peer-{number}" for number in range(NODES)],
        "backend": "asyncio",
        "window_bytes": WINDOW_MIB << 20,
    }
    with ExitStack() as stack:
        operators = Child("laminar:barrier_operators", logs, operators=NODES, **shared)
        stack.callback(operators.stop)
        addresses = operators.expect(STEP_TIMEOUT_SECONDS)
        peers = Child("laminar:barrier_peers", logs, addresses=addresses, full=full, **shared)
        stack.callback(peers.stop)
        durations = [
            _checkpoint(operators, peers, number)
            for number in range(WARM_CHECKPOINTS + checkpoints)
        ]
    milliseconds = [1000 * seconds for seconds in durations[WARM_CHECKPOINTS:]]
    return Sample(statistics.median(milliseconds), {"ms, p99": percentile(milliseconds, 99)})


def _checkpoint(operators: Child, peers: Child, number: int) -> float:
    """Seconds from the first fan-out to the last aligned barrier."""
    peers.send(checkpoint=number)
    peers.expect(STEP_TIMEOUT_SECONDS)
    operators.send(go=True)
    peers.send(go=True)
    started: float = peers.expect(STEP_TIMEOUT_SECONDS)["started"]
    aligned: float = operators.expect(STEP_TIMEOUT_SECONDS)["aligned"]
    return aligned - started
