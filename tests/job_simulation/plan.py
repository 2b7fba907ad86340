"""The plan of a seed: a job, its nodes and its faults, all drawn before the run."""

import random
from dataclasses import dataclass, replace
from math import inf
from typing import Literal, NamedTuple

from laminar.config import JobConfig, ShuffleConfig
from laminar.testing.faults import Faults
from laminar.testing.faulty_store import StoreFaults

NAMES = ("a", "b", "c", "d")
SUPERVISOR = "supervisor"
FAULTS_END_S = 6.0
"""No fault is injected after this time."""


class FaultEvent(NamedTuple):
    """A scheduled fault on a node, or between two."""

    at_s: float
    kind: Literal["crash", "pause", "partition", "one_way_partition", "reset"]
    first: str
    second: str
    duration_s: float


@dataclass(frozen=True)
class Plan:
    seed: int
    nodes: tuple[str, ...]
    supervised: bool
    """Whether the coordinator is a node that handles no rows."""
    chained: bool
    """Whether a second exchange follows the first."""
    splits: int
    rows: int
    """Rows per split."""
    batch_rows: int
    pause_s: float
    """After each batch."""
    busy_s: float
    """The processing time per batch, so that rows pile up."""
    busy_last: bool
    """Whether that time is spent after the second exchange instead of the first."""
    config: JobConfig
    shuffle: ShuffleConfig
    faults: Faults
    store_faults: StoreFaults
    store_delay_s: float
    commit_delay_s: float
    lost_renames: float
    """The chance that a node loses power in a commit, of which only a part is on disk."""
    fault_events: tuple[FaultEvent, ...]
    killed_at_s: float | None
    """When the last node is killed permanently, if at all."""


def plan_of(seed: int) -> Plan:
    rng = random.Random(seed)
    nodes = NAMES[: rng.choice((2, 3, 3, 4))]
    supervised = rng.random() < 0.5
    unaligned_rng = random.Random(-seed - 1)
    splits, batches, batch_rows = rng.randint(1, 6), rng.choice((2, 8, 20)), rng.choice((1, 5))
    return Plan(
        seed=seed,
        nodes=nodes,
        supervised=supervised,
        chained=rng.random() < 0.3,
        splits=splits,
        rows=batches * batch_rows,
        batch_rows=batch_rows,
        pause_s=rng.choice((0.0, 1.0, FAULTS_END_S)) * len(nodes) / (splits * batches),
        busy_s=unaligned_rng.choice((0.0, 0.0, FAULTS_END_S)) / (splits * batches),
        busy_last=unaligned_rng.random() < 0.5,
        config=JobConfig(
            checkpoint_every_s=rng.choice((0.2, 0.5, 2.0)),
            unaligned_after_s=unaligned_rng.choice((0.001, 0.1, inf)),
            checkpoints_in_flight_max=rng.choice((1, 2, 4)),
            checkpoints_in_flight_bytes_max=1 if seed % 5 == 4 else 1 << 30,
            checkpoints_kept_max=rng.choice((1, 2, 3)),
            vnodes_max=16,
            start_timeout_s=rng.choice((2.0, 10.0)),
            epochs_in_vain_max=1000,
            repeat_s=rng.choice((0.25, 1.0)),
        ),
        shuffle=_shuffle(rng),
        faults=_faults(rng),
        store_faults=_store_faults(rng),
        store_delay_s=rng.choice((0.0, 0.01, 0.1)),
        commit_delay_s=1.5 if seed % 5 == 3 else 0.0,
        lost_renames=0.15 if seed % 4 == 3 else 0.0,
        fault_events=_fault_events(rng, (*nodes, SUPERVISOR) if supervised else nodes),
        killed_at_s=rng.uniform(0, 3)
        if (supervised or len(nodes) > 2) and rng.random() < 0.3
        else None,
    )


def _shuffle(rng: random.Random) -> ShuffleConfig:
    return ShuffleConfig(
        window_bytes=rng.choice((500, 3000, 100_000)),
        target_frame_bytes=rng.choice((400, 5000)),
        coalesce_bytes=rng.choice((1, 400)),
        reconnect_timeout_s=5.0,
        keepalive_interval_s=1.0,
        keepalive_timeout_s=3.0,
        dial_timeout_s=1.0,
        handshake_timeout_s=1.0,
        backoff_initial_s=0.02,
        backoff_max_s=0.3,
    )


def _faults(rng: random.Random) -> Faults:
    latency_only = Faults(delay_s=rng.choice((0.0, 0.001, 0.02)), jitter_s=rng.choice((0.0, 0.01)))
    if rng.random() < 0.5:
        return latency_only
    return replace(
        latency_only,
        refused=rng.choice((0.0, 0.3)),
        reset=rng.choice((0.0, 0.3)),
        reset_bytes_max=rng.choice((2000, 20_000)),
        one_sided=rng.choice((0.0, 0.5)),
    )


def _store_faults(rng: random.Random) -> StoreFaults:
    if rng.random() < 0.6:
        return StoreFaults()
    names = ("refused", "answer_lost", "late", "sync_failed", "torn")
    return StoreFaults(**{rng.choice(names): rng.choice((0.01, 0.05, 0.2))})


def _fault_events(rng: random.Random, nodes: tuple[str, ...]) -> tuple[FaultEvent, ...]:
    kinds = ("crash", "crash", "crash", "pause", "partition", "one_way_partition", "reset")
    fault_events = []
    for _ in range(rng.choice((0, 1, 2, 4, 8))):
        first, second = rng.sample(nodes, 2)
        at_s, duration_s = rng.uniform(0.0, FAULTS_END_S * 0.7), rng.choice((0.01, 0.2, 1.0, 4.0))
        fault_events.append(FaultEvent(at_s, rng.choice(kinds), first, second, duration_s))
    return tuple(sorted(fault_events))
