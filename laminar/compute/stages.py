"""The stages of ``map_partitions``: one for each shuffled input, and then the function's."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import replace

from laminar.batch.driver.job import Job
from laminar.batch.driver.stage import Stage
from laminar.batch.exchange.shares import Portion, partition_totals
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import Output
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.compute.call_runs import call_runs
from laminar.compute.function_input import Share
from laminar.compute.plan import PLANNING, ComputePlan, InputPlan, describe_files
from laminar.compute.tasks import Calls, CallWork, ReadWork
from laminar.errors import JobError
from laminar.io.naming import partition_of
from laminar.io.read.plan import Split, estimated_bytes
from laminar.storage.cloud.names import is_remote
from laminar.support.units import plural


async def shuffle_inputs(
    job: Job, first_stage: int, spec: JobSpec, plan: ComputePlan, cores: int
) -> dict[int, Sequence[Output]]:
    """Run the stages that read, numbered by the position of their input; returns their outputs."""
    shuffled: dict[int, InputPlan] = {}
    for number, input_plan in enumerate(plan.inputs, first_stage):
        if input_plan.shuffled:
            shuffled[number] = input_plan
            job.add(_reading(number, spec, plan, input_plan, cores))
    outputs: dict[int, Sequence[Output]] = {}
    while len(outputs) < len(shuffled):
        completed = await job.next_completed()
        outputs[completed.stage] = completed.outputs
        _check_count(shuffled[completed.stage], completed.outputs)
    return outputs


def call_stage(
    first_stage: int,
    work: CallWork,
    outputs: Mapping[int, Sequence[Output]],
    partitions: Container[int],
    on_result: Callable[[int, TaskFiles], None],
    *,
    is_idempotent: bool,
) -> Stage:
    """The stage calls ``on_result`` for each of the ``partitions`` once its files are durable."""
    spec, plan = work.spec, work.plan
    by_input: list[list[Share] | None] = []
    inputs = []
    for position, input_plan in enumerate(plan.inputs):
        if spec.named_inputs[position].by:
            stage = first_stage + position
            by_input.append(_shares(input_plan, stage, outputs.get(stage), plan.partitions))
            inputs.append(input_plan.without_splits())
        else:  # each worker reads all splits of a broadcast input
            by_input.append(None)
            inputs.append(input_plan)
    sizes = _decoded_sizes(plan, by_input)
    sources = tuple(Input(stage, range(len(found))) for stage, found in outputs.items())
    calls, tasks, portions = [], [], []
    for run in call_runs(sizes, spec.workers, spec.memory_limit_bytes):
        due = [partition for partition in run if partition in partitions]
        if due:
            run_shares = [shares and shares[run.start : run.stop] for shares in by_input]
            calls.append(Calls(run, run_shares, due))
            tasks.append(TaskSpec(sum(sizes[run.start : run.stop]), sources))
            portions.append([Portion(source, run) for source in sources])
    is_plain_query = bool(plan.query and plan.query.schema)  # a single SELECT has no effects
    is_exclusive = not (is_idempotent or is_plain_query)

    def check(task: int, output: Output) -> None:
        for partition, files in zip(calls[task].due, output.value, strict=True):
            on_result(partition, files)

    return Stage(
        first_stage + len(plan.inputs),
        f"{work.function.name} on {plural(plan.partitions, 'partition')}",
        StageSpec(tasks, is_durable=True, is_exclusive=is_exclusive, runs_alone=True),
        replace(work, plan=replace(plan, inputs=tuple(inputs))),
        calls,
        lambda task: f"computing {_named(calls[task].partitions)}",
        check,
        portions=portions,
        keeps_thread=True,
        function=work.function.name,
        name_of=lambda task: _named(calls[task].partitions).removeprefix("one of the "),
        on_result=on_result,
        follows=() if sources else (PLANNING,),
    )


def _decoded_sizes(plan: ComputePlan, by_input: Sequence[Sequence[Share] | None]) -> list[int]:
    """The bytes of each partition as the function sees them: repeated text is stored encoded."""
    sizes = [0] * plan.partitions
    for source, shares in zip(plan.inputs, by_input, strict=True):
        for partition, share in enumerate(shares or ()):
            decoded_bytes = int(share.rows * source.plan.layout.row_bytes)
            sizes[partition] += max(share.size_bytes, decoded_bytes)
    return sizes


def _named(partitions: range) -> str:
    if len(partitions) == 1:
        return f"partition {partitions.start}"
    return f"one of the partitions {partitions.start} to {partitions[-1]}"


def _reading(
    number: int, spec: JobSpec, plan: ComputePlan, input_plan: InputPlan, cores: int
) -> Stage:
    input_spec, splits = spec.input_specs[input_plan.name], input_plan.plan.splits
    sizes = [estimated_bytes([split], input_plan.plan.layout) for split in splits]
    count = task_sizes.task_count(
        sum(sizes), task_sizes.SCAN_TASK_BYTES, cores, task_sizes.task_bytes_min(cores)
    )
    runs = task_sizes.split_by_size(sizes, count)
    parts = [splits[run.start : run.stop] for run in runs]
    tasks = [TaskSpec(int(sum(sizes[run.start : run.stop]))) for run in runs]
    readers = min(source.plan.layout.readers for source in plan.inputs)
    shuffled_bytes = sum(estimated_bytes(read.splits, read.layout) for read in plan.shuffled)
    mean_bytes = shuffled_bytes / plan.partitions
    calls = call_runs([mean_bytes] * plan.partitions, spec.workers, spec.memory_limit_bytes)
    return Stage(
        number,
        f"{input_plan.name} → hash by {', '.join(input_spec.by)}",
        StageSpec(
            tasks,
            # The memory for downloads is that of the threads that read.
            prefetches=readers >= spec.threads and any(is_remote(split.source) for split in splits),
        ),
        ReadWork(input_spec, input_plan.without_splits(), plan.hash, readers, len(calls[0])),
        parts,
        lambda task: f"reading {describe_files(parts[task]) or input_plan.name}",
        partitions=plan.partitions,
        readers=plan.partitions,
        follows=(PLANNING,),
    )


def _shares(
    input_plan: InputPlan, stage: int, outputs: Sequence[Output] | None, count: int
) -> list[Share]:
    """Each partition's share of an input."""
    if outputs is None:
        splits: dict[int | None, list[Split]] = defaultdict(list)
        for split in input_plan.plan.splits:
            splits[partition_of(split.source)].append(split)
        shares = []
        for partition in range(count):
            size_bytes = int(estimated_bytes(splits[partition], input_plan.plan.layout))
            shares.append(Share(None, tuple(splits[partition]), 0, size_bytes))
        return shares
    rows, size = partition_totals((output.handle for output in outputs if output.handle), count)
    source = Input(stage, range(len(outputs)))
    return [Share(source, (), *totals) for totals in zip(rows.tolist(), size.tolist(), strict=True)]


def _check_count(input_plan: InputPlan, outputs: Sequence[Output]) -> None:
    """Check that the tasks have read all rows of the input, if its files state their number."""
    expected, read = input_plan.plan.rows, sum(output.rows for output in outputs)
    if expected is not None and expected != read:
        raise JobError(
            f"row count mismatch in input {input_plan.name!r}: {expected:,} in the files, "
            f"{read:,} read; nothing was published"
        )
