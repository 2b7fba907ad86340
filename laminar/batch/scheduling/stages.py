"""How a job describes its tasks to the scheduler."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple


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


@dataclass(frozen=True, slots=True)
class StageSpec:
    """Its tasks must be right for any rows in their inputs, which may change after it is added."""

    tasks: Sequence[TaskSpec]
    is_durable: bool = False
    """Its outputs are not on the workers, so they outlive them."""
    is_exclusive: bool = False
    """Its tasks have side effects, so two attempts of one never run at the same time."""
    runs_alone: bool = False
    """Each of its tasks needs a whole worker."""
