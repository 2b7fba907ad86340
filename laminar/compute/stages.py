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
    shuffled = {
        number: input_plan
        for number, input_plan in enumerate(plan.inputs, first_stage)
        if input_plan.shuffled
    }
    for number, input_plan in shuffled.items():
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
    keyed = [bool(input_spec.by) for input_spec in spec.named_inputs]
    by_input = [
        _shares(input_plan, stage, outputs.get(stage), plan.partitions) if is_keyed else None
        for (stage, input_plan), is_keyed in zip(
            enumerate(plan.inputs, first_stage), keyed, strict=True
        )
    ]
    sizes = _decoded_sizes(plan, by_input)
    due = {
        run: numbers
        for run in call_runs(sizes, spec.workers, spec.memory_limit_bytes)
        if (numbers := [number for number in run if number in partitions])
    }
    runs = list(due)
    sources = tuple(Input(stage, range(len(found))) for stage, found in outputs.items())
    is_plain_query = bool(plan.query and plan.query.schema)  # a single SELECT has no effects
    tasks = StageSpec(
        [TaskSpec(sum(sizes[run.start : run.stop]), sources) for run in runs],
        is_durable=True,
        is_exclusive=not (is_idempotent or is_plain_query),
        runs_alone=True,
    )
    inputs = (
        input_plan.without_splits() if key else input_plan
        for input_plan, key in zip(plan.inputs, keyed, strict=True)
    )
    work = CallWork(spec, work.function, replace(plan, inputs=tuple(inputs)), work.sink)

    def check(task: int, output: Output) -> None:
        for partition, files in zip(due[runs[task]], output.value, strict=True):
            on_result(partition, files)

    return Stage(
        first_stage + len(plan.inputs),
        f"{work.function.name} on {plural(plan.partitions, 'partition')}",
        tasks,
        work,
        [
            Calls(run, [shares and shares[run.start : run.stop] for shares in by_input], due[run])
            for run in runs
        ],
        lambda task: f"computing {_named(runs[task])}",
        check,
        portions=[[Portion(source, run) for source in sources] for run in runs],
        keeps_thread=True,
        function=work.function.name,
        name_of=lambda task: _named(runs[task]).removeprefix("one of the "),
        on_result=on_result,
        follows=(PLANNING,) * (not sources),
    )


def _decoded_sizes(plan: ComputePlan, by_input: Sequence[Sequence[Share] | None]) -> list[int]:
    """The bytes of each partition as the function sees them: repeated text is stored encoded."""
    sizes = [0] * plan.partitions
    for source, shares in zip(plan.inputs, by_input, strict=True):
        for partition, share in enumerate(shares or ()):
            sizes[partition] += max(
                share.size_bytes, int(share.rows * source.plan.layout.row_bytes)
            )
    return sizes


def _named(partitions: range) -> str:
    if len(partitions) == 1:
        return f"partition {partitions.start}"
    return f"one of the partitions {partitions.start} to {partitions[-1]}"


def _reading(
    number: int, spec: JobSpec, plan: ComputePlan, input_plan: InputPlan, cores: int
) -> Stage:
    splits = input_plan.plan.splits
    sizes = [estimated_bytes([split], input_plan.plan.layout) for split in splits]
    count = task_sizes.task_count(
        sum(sizes), task_sizes.SCAN_TASK_BYTES, cores, task_sizes.task_bytes_min(cores)
    )
    runs = task_sizes.split_by_size(sizes, count)
    parts = [splits[run.start : run.stop] for run in runs]
    readers = min(input_plan.plan.layout.readers for input_plan in plan.inputs)
    moved = (source.plan for source in plan.inputs if source.shuffled)
    mean_bytes = sum(estimated_bytes(own.splits, own.layout) for own in moved) / plan.partitions
    calls = call_runs([mean_bytes] * plan.partitions, spec.workers, spec.memory_limit_bytes)
    return Stage(
        number,
        f"{input_plan.name} → hash by {', '.join(spec.input_specs[input_plan.name].by)}",
        StageSpec(
            [TaskSpec(int(sum(sizes[n] for n in run))) for run in runs],
            # The memory for downloads is that of the threads that read.
            prefetches=readers >= spec.threads and any(is_remote(split.source) for split in splits),
        ),
        ReadWork(
            spec.input_specs[input_plan.name],
            input_plan.without_splits(),
            plan.hash,
            readers,
            len(calls[0]),
        ),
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
        sizes = [int(estimated_bytes(splits[n], input_plan.plan.layout)) for n in range(count)]
        return [Share(None, tuple(splits[n]), 0, sizes[n]) for n in range(count)]
    rows, size = partition_totals((output.handle for output in outputs if output.handle), count)
    source = Input(stage, range(len(outputs)))
    return [Share(source, (), *totals) for totals in zip(rows.tolist(), size.tolist(), strict=True)]


def _check_count(input_plan: InputPlan, outputs: Sequence[Output]) -> None:
    """A read checks that it gets all rows of the outputs."""
    if input_plan.plan.rows not in (None, read := sum(output.rows for output in outputs)):
        raise JobError(
            f"row count mismatch in input {input_plan.name!r}: "
            f"{input_plan.plan.rows:,} in the files, "
            f"{read:,} read; nothing was published"
        )
