"""``Stage``: the tasks that a job adds at once, and the merges that a large stage gets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from laminar.batch.exchange.merge_plan import MergePlan, Ranging, plan_merge
from laminar.batch.exchange.shares import Portion
from laminar.batch.protocol import DefineStage, Output, encode_command
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.hosting.cores import WorkerSize

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Work


@dataclass(frozen=True)
class Stage:
    """Tasks that run the same ``work``, each with its own argument."""

    number: int
    description: str
    spec: StageSpec
    """The scheduler's view of the tasks: their sizes, inputs and constraints."""
    work: Work
    arguments: Sequence[Any]
    activity: Callable[[int], str]
    """Describes what the task with a given index does, to follow "while" in a message."""
    check: Callable[[int, Output], None] | None = None
    """A hook for the index and the output of each finished task; its error fails the job early."""
    portions: Sequence[Sequence[Portion]] = ()
    """What each task reads of the inputs in its spec. Empty if no task has an input."""
    plans: Sequence[Any] = ()
    """Data that only some tasks share. A worker gets a plan with the first task that needs it."""
    plan_numbers: Sequence[int] = ()
    """For each task, an index into ``plans``."""
    partitions: int = 1
    """The number of partitions in each output."""
    readers: int = 1
    """About how many tasks of a later stage will divide those partitions among them."""
    keeps_thread: bool = False
    """Whether the tasks run in the one thread that a worker has for users' functions."""
    ranging: Ranging | None = None
    """How the tasks group partitions into ranges; set only if the outputs will be merged."""
    follows: tuple[int, ...] = ()
    """The stages that this stage depends on without reading their outputs, for the report."""
    function: str = ""
    """The names of the user's functions that the tasks call."""
    name_of: Callable[[int], str] | None = None
    """Names what a task works on, where its index would say little in the report."""
    on_result: Callable[[int, Any], None] | None = None
    """A hook for the partition and the result of each call, before its task has finished."""
    skipped: tuple[str, ...] = ()
    """What the tasks need not read of each input, for the report."""

    def input_stages(self) -> list[int]:
        """The numbers of the stages whose outputs the tasks read, in ascending order."""
        return sorted({source.stage for task in self.spec.tasks for source in task.inputs})

    @cached_property
    def definition(self) -> bytes:
        """The ``DefineStage`` command, which is encoded once for all workers."""
        command = DefineStage(
            self.number, self.work, self.ranging, self.keeps_thread, self.spec.prefetches
        )
        return encode_command(command)


def with_merges(stage: Stage, cluster: WorkerSize) -> list[Stage]:
    """Return ``[stage]`` for a small stage, and ``[write stage, merge stage]`` for a large one.

    If stage 3 is large, its own tasks become stage -3 and the merges become stage 3. Readers of
    stage 3 therefore need not know whether it was merged.
    """
    task_bytes = [task.size_bytes for task in stage.spec.tasks]
    plan = plan_merge(len(task_bytes), sum(task_bytes), stage.partitions, stage.readers, cluster)
    if plan is None:
        return [stage]
    spec = replace(stage.spec, bundle_starts=[bundle.start for bundle in plan.bundles])
    write_stage = replace(stage, number=-stage.number, spec=spec, ranging=plan.ranging)
    return [write_stage, _merge_stage(stage, plan, task_bytes)]


def _merge_stage(stage: Stage, plan: MergePlan, task_bytes: Sequence[int]) -> Stage:
    """The stage that merges the outputs of ``stage``, with a task for each band of each bundle."""
    from laminar.batch.worker.merging import MergeWork

    tasks = []
    arguments = []
    portions = []
    for band in plan.bands:
        for bundle in plan.bundles:
            source = Input(-stage.number, bundle)
            bundle_bytes = sum(task_bytes[bundle.start : bundle.stop])
            tasks.append(TaskSpec(bundle_bytes // len(plan.bands), (source,)))
            arguments.append((source, band))
            portions.append([Portion(source, band)])

    def activity(task: int) -> str:
        source, _ = arguments[task]
        bundle = source.tasks
        return f"merging the outputs of tasks {bundle[0]} to {bundle[-1]} of {stage.description}"

    return Stage(
        stage.number,
        stage.description,
        StageSpec(tasks, replaces_inputs=True),
        MergeWork(plan.ranging, plan.window_bytes),
        arguments,
        activity,
        portions=portions,
    )
