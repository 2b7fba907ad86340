"""The driver's side of ``map_batches``: one stage, with a task for each slice."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from laminar.batch.driver.stage import Stage
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import Output
from laminar.batch.scheduling.stages import StageSpec, TaskSpec
from laminar.compute.batches.row_locations import Preceding, preceding_parts
from laminar.compute.batches.tasks import BatchWork, SliceTask
from laminar.compute.plan import PLANNING, ComputePlan, describe_files
from laminar.support.units import plural


def slice_tasks(
    plan: ComputePlan, due: Sequence[int], data_name: str, *, is_filtered: bool
) -> list[SliceTask]:
    """The tasks for the partitions that are ``due``."""
    splits = plan.inputs[0].plan.splits
    readers = Counter(number for part in plan.slices for number in range(part.first, part.stop))
    preceding = list(preceding_parts(splits, data_name, is_filtered=is_filtered))
    tasks = []
    for partition in due:
        part = plan.slices[partition]
        numbers = range(part.first, part.stop)
        file_bytes = sum(splits[number].size_bytes // readers[number] for number in numbers)
        before = preceding[part.first] if numbers else Preceding()
        tasks.append(SliceTask(partition, part, splits[part.first : part.stop], file_bytes, before))
    return tasks


def row_count(tasks: Sequence[SliceTask]) -> int:
    """The input rows of some tasks, if there is no filter and all splits know their rows."""
    total = 0
    for task in tasks:
        remaining = sum(split.rows or 0 for split in task.splits) - task.part.skipped_rows
        total += remaining if task.part.rows is None else task.part.rows
    return total


def batch_stage(
    number: int,
    work: BatchWork,
    tasks: Sequence[SliceTask],
    on_result: Callable[[int, TaskFiles], None],
    *,
    is_idempotent: bool,
) -> Stage:
    """The stage calls ``on_result`` for each partition once its files are durable."""
    specs = [TaskSpec(task.file_bytes) for task in tasks]

    def check(index: int, output: Output) -> None:
        on_result(tasks[index].partition, output.value[0])

    def name_of(index: int) -> str:
        return f"partition {tasks[index].partition}"

    return Stage(
        number,
        f"{work.function.name} on {plural(len(tasks), 'partition')}",
        StageSpec(specs, is_durable=True, is_exclusive=not is_idempotent, runs_alone=True),
        work,
        tasks,
        lambda index: f"computing {name_of(index)} ({describe_files(tasks[index].splits)})",
        check,
        keeps_thread=True,
        function=work.function.name,
        name_of=name_of,
        follows=(PLANNING,),
    )
