"""Orders: the actions that the scheduler returns for its caller to carry out.

The caller must deliver the orders for each worker in sequence. ``H`` is the type of an output's
handle, which is opaque to the scheduler. Each attempt and each copy produces a new handle.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Generic, TypeAlias, TypeVar

from msgspec import Struct

from laminar.batch.scheduling.stages import TaskId

H = TypeVar("H", bound=Hashable)


class Run(Struct, frozen=True):
    """Run a task on the outputs that :meth:`~.scheduler.Scheduler.outputs` gives now."""

    attempt: int
    worker: str
    task: TaskId


class Cancel(Struct, frozen=True):
    """Stop an attempt. The attempt occupies its slot until its end is reported."""

    attempt: int
    worker: str


class Copy(Struct, Generic[H], frozen=True):
    """Make ``worker`` fetch and keep an output of a draining worker."""

    copy: int
    """The number with which the caller reports the end of the copy."""
    worker: str
    output: H


class Drop(Struct, Generic[H], frozen=True):
    """Free an output; ``worker`` is None if the output is durable."""

    worker: str | None
    output: H


class Exclude(Struct, frozen=True):
    """Tell the user that this worker gets no tasks, because its disk is full."""

    worker: str


class Retire(Struct, frozen=True):
    """Stop a draining worker, which the job no longer needs."""

    worker: str


class Complete(Struct, Generic[H], frozen=True):
    """Tell the job, once, that all outputs of a stage exist. The last stage's are the result."""

    stage: int
    outputs: tuple[H, ...]


class GiveUp(Struct, frozen=True):
    """Fail the job: a task keeps killing its worker, or keeps running while nothing advances."""

    task: TaskId
    attempts: int
    """The number of crashes if ``kills_workers``, and otherwise of lost attempts and outputs."""
    kills_workers: bool
    reason: str
    """Why the task's last attempt failed, or its last output was lost."""


Order: TypeAlias = Run | Cancel | Copy[H] | Drop[H] | Exclude | Retire | Complete[H] | GiveUp
