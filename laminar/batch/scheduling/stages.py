"""How a job describes its tasks to the scheduler."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

OUTSIZED_FACTOR: Final = 2
"""The multiple of the mean size from which a task could delay the end of its stage."""


class TaskId(NamedTuple):
    """A stage's number, and a position in its tasks."""

    stage: int
    task: int


class Input(NamedTuple):
    """The outputs of these tasks of a stage."""

    stage: int
    tasks: range


class TaskSpec(NamedTuple):
    """Larger tasks start first, and may take longer before they count as slow."""

    size_bytes: int
    inputs: tuple[Input, ...] = ()


@dataclass(frozen=True)
class StageSpec:
    """Its tasks must be right for any rows in their inputs, which may change after it is added."""

    tasks: Sequence[TaskSpec]
    is_durable: bool = False
    """Its outputs are not on the workers, so they outlive them."""
    is_exclusive: bool = False
    """Its tasks have side effects, so two attempts of one never run at the same time."""
    runs_alone: bool = False
    """Each of its tasks needs a whole worker."""
    bundle_starts: Sequence[int] = ()
    """The first task of each *bundle*: consecutive tasks that should run on one worker."""
    replaces_inputs: bool = False
    """Whether the tasks only rearrange their inputs. They run on the holder, and free them."""
    prefetches: bool = False
    """Whether a task can download its input while it waits on a worker for a slot."""

    @cached_property
    def outsized_bytes(self) -> float:
        """A task above this size starts first, even if that separates it from its bundle."""
        if not self.bundle_starts:
            return -1
        return OUTSIZED_FACTOR * sum(task.size_bytes for task in self.tasks) / len(self.tasks)
