"""The load of a streaming job's steps, and the sentence that names what limits the job. Pure.

For example: "Limited by the function enrich in step 2 (join by user): busy 97% of the time."

The first of these rules that applies decides:

1. A step is saturated on some worker. Buffers may keep the steps before it unblocked for long.
2. A source is blocked. The cause is the busiest step, or the exchange if none is busy.
3. A source waits for its input. The job is idle if no source has rows.
4. The busiest step is named.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

SATURATED: Final = 0.8
NOTABLE: Final = 0.2
"""Fractions of a step's time."""

UNEVEN_FACTOR: Final = 2
"""A worker stands out if it has this multiple of the average of the others."""

TITLES_MAX: Final = 3


class Load(NamedTuple):
    """What a step has done on one worker lately. Times are fractions of that period."""

    worker: str
    rows_per_s: float
    busy: float
    blocked: float
    reading: float
    functions: Mapping[str, float]
    paused: float = 0.0
    rows: int = 0
    """The incoming rows of the whole run."""


class StepLoad(NamedTuple):
    """The load of a step on each active worker."""

    title: str
    is_source: bool
    is_keyed: bool
    workers: Sequence[Load]

    @property
    def rows_per_s(self) -> float:
        """The incoming rows of all workers."""
        return sum(load.rows_per_s for load in self.workers)

    @property
    def busy(self) -> float:
        """The highest share of time in the step's own work."""
        return max(load.busy for load in self.workers)

    @property
    def blocked(self) -> float:
        """The highest share of time in which it waits for a later step to take its rows."""
        return max(load.blocked for load in self.workers)

    @property
    def reading(self) -> float:
        """The share of time in which a source waits for its input, on all workers with rows."""
        shares = (load.reading for load in self.workers if load.rows_per_s)
        return min(shares, default=max(load.reading for load in self.workers))


def describe_limit(steps: Sequence[StepLoad]) -> str:
    """The sentence about what limits a job. Each step must have a load on some worker."""
    busiest = max(steps, key=lambda step: step.busy)
    if busiest.busy >= SATURATED:
        return _describe_busy(busiest)
    sources = [step for step in steps if step.is_source]
    held_up = max(sources, key=lambda source: source.blocked)
    if held_up.blocked >= NOTABLE:
        if busiest.busy >= NOTABLE:
            return _describe_busy(busiest)
        return (
            f"Limited by the network or by checkpoints: {held_up.title} is blocked "
            f"{held_up.blocked:.0%} of the time, although no step is busy."
        )
    waiting = [source for source in sources if source.reading >= NOTABLE]
    idle = _titles([source for source in waiting if not source.rows_per_s])
    if slow := [source for source in waiting if source.rows_per_s]:
        share = min(source.reading for source in slow)
        text = f"Limited by the input of {_titles(slow)}: waiting for rows {share:.0%} of the time"
        return f"{text}, and no rows arrive at {idle}." if idle else f"{text}."
    if busiest.busy >= NOTABLE:
        return _describe_busy(busiest)
    if idle and not any(source.rows_per_s for source in sources):
        return f"Idle: no rows arrive at {idle}."
    return f"No step limits the job: none is busy for {NOTABLE:.0%} of the time."


def _titles(steps: Sequence[StepLoad]) -> str:
    more = f" and {len(steps) - TITLES_MAX} more" if len(steps) > TITLES_MAX else ""
    return " and ".join(step.title for step in steps[:TITLES_MAX]) + more


def _describe_busy(step: StepLoad) -> str:
    *others, load = sorted(step.workers, key=lambda load: load.busy)
    cause = step.title
    name, share = max(load.functions.items(), key=lambda item: item[1], default=("", 0.0))
    if share >= load.busy / 2:
        cause = f"the function {name} in {cause}"
    text = f"Limited by {cause}: busy {load.busy:.0%} of the time"
    if not _stands_out(load.busy, [other.busy for other in others]):
        return f"{text}."
    text += f" on {load.worker}"
    if _stands_out(load.rows_per_s, [other.rows_per_s for other in others]):
        text += f", which has {load.rows_per_s / step.rows_per_s:.0%} of the step's rows"
        # A slow worker also has most rows lately, once the others have finished equal shares.
        if step.is_keyed and _stands_out(load.rows, [other.rows for other in others]):
            text += " because of a hot key or too few keys"
    return f"{text}."


def _stands_out(value: float, others: Sequence[float]) -> bool:
    return value * len(others) > UNEVEN_FACTOR * sum(others)
