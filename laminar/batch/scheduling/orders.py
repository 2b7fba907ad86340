"""What the scheduler asks of its caller, who keeps the orders for each worker in sequence.

``H`` is the handle of an output. Each attempt and each copy gives a new one.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

from laminar.batch.scheduling.stages import TaskId

H = TypeVar("H", bound=Hashable)


@dataclass(frozen=True, slots=True)
class Run:
    """Run a task on the outputs that :meth:`~.scheduler.Scheduler.outputs` gives now."""

    attempt: int
    worker: str
    task: TaskId


@dataclass(frozen=True, slots=True)
class Cancel:
    """Stop an attempt. It occupies its slot until its end is reported."""

    attempt: int
    worker: str


@dataclass(frozen=True, slots=True)
class Copy(Generic[H]):
    """Fetch an output to this worker."""

    copy: int
    worker: str
    output: H


@dataclass(frozen=True, slots=True)
class Drop(Generic[H]):
    """Free an output; ``worker`` is None for that of a durable stage."""

    worker: str | None
    output: H


@dataclass(frozen=True, slots=True)
class Exclude:
    """Tell the user that this worker gets no tasks, because its disk is full."""

    worker: str


@dataclass(frozen=True, slots=True)
class Retire:
    """Stop a draining worker, which the job no longer needs."""

    worker: str


@dataclass(frozen=True, slots=True)
class Complete(Generic[H]):
    """All outputs of a stage exist for the first time. Those of the last stage are the result."""

    stage: int
    outputs: tuple[H, ...]


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Fail the job: a task keeps killing its worker, or keeps running while nothing advances."""

    task: TaskId
    attempts: int
    kills_workers: bool
    reason: str
    """What ended its last attempt, or took its last output."""


Order: TypeAlias = Run | Cancel | Copy[H] | Drop[H] | Exclude | Retire | Complete[H] | GiveUp
