"""``Stage``: the tasks that a job adds at once, and the merges that a large stage gets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from laminar.batch.exchange.merge_plan import Ranging, plan_merge
from laminar.batch.exchange.shares import Portion
from laminar.batch.protocol import DefineStage, Output, encode_command
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.batch.worker.attempt import Work
from laminar.batch.worker.merging import MergeWork
from laminar.hosting.cores import WorkerSize


@dataclass(frozen=True)
class Stage:
    """Tasks that run the same ``work``, each with its own argument."""

    number: int
    description: str
    spec: StageSpec
    work: Work
    arguments: Sequence[Any]
    activity: Callable[[int], str]
    """What a task does, to follow "while" in a message."""
    check: Callable[[int, Output], None] | None = None
    """Called with each task that finishes; its error ends the job early."""
    portions: Sequence[Sequence[Portion]] = ()
    """What each task reads of the inputs in its spec. Empty if no task has an input."""
    plans: Sequence[Any] = ()
    plan_numbers: Sequence[int] = ()
    """Data that only some tasks share, and the position in ``plans`` for each task."""
    partitions: int = 1
    readers: int = 1
    """The partitions of its outputs, and about how many tasks will divide them."""
    keeps_thread: bool = False
    ranging: Ranging | None = None
    """See :class:`~laminar.batch.protocol.DefineStage`."""
    follows: tuple[int, ...] = ()
    """Stages that it depends on without reading their outputs."""
    function: str = ""
    """The names of the user's functions that it calls."""
    name_of: Callable[[int], str] | None = None
    """What a task works on, if its number says little."""
    on_result: Callable[[int, Any], None] | None = None
    """Called with the partition and the result of a call, before its task has finished."""

    @cached_property
    def definition(self) -> bytes:
        """The command that gives the stage to a worker."""
        return encode_command(
            DefineStage(
                self.number, self.work, self.ranging, self.keeps_thread, self.spec.prefetches
            )
        )


def with_merges(stage: Stage, cluster: WorkerSize) -> list[Stage]:
    """``stage`` alone, or else its tasks under the negated number, and then their merges.

    The merges take the number of ``stage``, so its readers need not know whether it was merged.
    """
    sizes = [task.size_bytes for task in stage.spec.tasks]
    plan = plan_merge(len(sizes), sum(sizes), stage.partitions, stage.readers, cluster)
    if plan is None:
        return [stage]
    spec = replace(stage.spec, bundle_starts=[bundle.start for bundle in plan.bundles])
    writing = replace(stage, number=-stage.number, spec=spec, ranging=plan.ranging)
    arguments = [
        (Input(writing.number, bundle), band) for band in plan.bands for bundle in plan.bundles
    ]
    tasks = [
        TaskSpec(sum(sizes[source.tasks.start : source.tasks.stop]) // len(plan.bands), (source,))
        for source, _ in arguments
    ]

    def activity(task: int) -> str:
        bundle = arguments[task][0].tasks
        return f"merging the outputs of tasks {bundle[0]} to {bundle[-1]} of {stage.description}"

    merging = Stage(
        stage.number,
        stage.description,
        StageSpec(tasks, replaces_inputs=True),
        MergeWork(plan.ranging, plan.window_bytes),
        arguments,
        activity,
        portions=[[Portion(*argument)] for argument in arguments],
    )
    return [writing, merging]
