"""The types with which a job describes its stages and tasks to the scheduler.

A shuffle from three map tasks in stage 1 to two reduce tasks that write files::

    maps = StageSpec([TaskSpec(size_bytes)] * 3)
    map_outputs = Input(stage=1, tasks=range(3))
    reduces = StageSpec([TaskSpec(size_bytes, (map_outputs,))] * 2, is_durable=True)
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

OUTSIZED_FACTOR: Final = 2
"""The multiple of the mean size from which a task could delay the end of its stage."""


class TaskId(NamedTuple):
    """Identifies a task by the number of its stage and its index in that stage."""

    stage: int
    task: int


class Input(NamedTuple):
    """An input of a task: the outputs of a range of tasks of an earlier stage."""

    stage: int
    tasks: range


class TaskSpec(NamedTuple):
    """The size and the dependencies of one task."""

    size_bytes: int
    """Larger tasks start first, and may take longer before they count as slow."""
    inputs: tuple[Input, ...] = ()


@dataclass(frozen=True)
class StageSpec:
    """The tasks of a stage, and the constraints on how they run.

    The tasks must be correct for any rows in their inputs, because a rerun can change those rows
    after the stage is added.
    """

    tasks: Sequence[TaskSpec]
    is_durable: bool = False
    """Whether the outputs are stored outside the workers, and so survive the loss of a worker."""
    is_exclusive: bool = False
    """Whether the tasks have side effects, so that two attempts of a task must never overlap."""
    runs_alone: bool = False
    """Whether each task needs a whole worker."""
    bundle_starts: Sequence[int] = ()
    """The first task of each *bundle*: consecutive tasks that should run on one worker, to
    merge their outputs there or to share a loaded SQL plan."""
    replaces_inputs: bool = False
    """Whether the tasks only rearrange their inputs, as merges do. Such tasks run on the worker
    that holds the inputs, which are freed afterwards."""
    prefetches: bool = False
    """Whether a task can download its input while it waits on a worker for a slot."""

    @cached_property
    def outsized_bytes(self) -> float:
        """A task above this size starts first, even if that separates it from its bundle."""
        if not self.bundle_starts:
            return -1  # all tasks start in the order of their sizes
        total_bytes = sum(task.size_bytes for task in self.tasks)
        return OUTSIZED_FACTOR * total_bytes / len(self.tasks)
