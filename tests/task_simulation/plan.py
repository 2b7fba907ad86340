"""What a seed runs: jobs, workers and faults."""

import random
from dataclasses import dataclass, field, replace

from laminar.batch.scheduling.stages import Input, StageSpec, TaskId, TaskSpec
from laminar.batch.scheduling.task_sizes import split_evenly

FAULTS = ("crash", "reclaim", "drain", "freeze", "slow", "small disk", "damage", "error", "arrival")
"""What can happen to a worker."""


@dataclass
class Job:
    """A simulated job, whose last stage is the result."""

    stages: list[StageSpec]
    volatile: frozenset[int] = frozenset()
    """The stages whose tasks can give other rows each time."""
    poison: TaskId | None = None
    """A task that kills its worker."""
    merged: frozenset[int] = frozenset()
    """The stages whose outputs the next stage merges. The two are added together."""

    def tasks(self, stage):
        return [TaskId(stage, index) for index in range(len(self.stages[stage].tasks))]

    def spec(self, task):
        return self.stages[task.stage].tasks[task.task]

    def inputs(self, task):
        tasks = []
        for source in self.spec(task).inputs:
            tasks.extend(TaskId(source.stage, index) for index in source.tasks)
        return tasks

    def input_stages(self, stage):
        stages = set()
        for task in self.stages[stage].tasks:
            stages.update(source.stage for source in task.inputs)
        return stages


@dataclass
class Plan:
    """The scenario of one simulation. A task takes about a second per byte."""

    jobs: list[Job]
    slots: list[int]
    """The slots of each initial worker."""
    faults: list[tuple[float, str]] = field(default_factory=list)
    """The time and the kind of each fault, which strikes a random worker."""
    rolling: bool = False
    """Faults strike the oldest worker instead."""


def plan_of(seed):
    rng = random.Random(seed)
    jobs = [job_of(rng) for _ in range(rng.choice([1, 1, 2, 3]))]
    slots = [rng.choice([1, 1, 2, 4]) for _ in range(rng.randint(1, 6))]
    work_s = sum(task.size_bytes for job in jobs for stage in job.stages for task in stage.tasks)
    kinds = rng.sample(FAULTS, rng.randint(1, 4))
    span_s = 2 * (work_s / sum(slots) + 5)
    faults = [(rng.uniform(0, span_s), rng.choice(kinds)) for _ in range(rng.choice([0, 2, 6, 20]))]
    return Plan(jobs, slots, sorted(faults))


def merged(stage, number, bundles, bands):
    """``stage``, which has that ``number``, in bundles, and the stage that merges its outputs."""
    runs = split_evenly(len(stage.tasks), bundles)
    merges = [TaskSpec(1, (Input(number, run),)) for _ in range(bands) for run in runs]
    writing = replace(stage, bundle_starts=[run.start for run in runs])
    return [writing, StageSpec(merges, replaces_inputs=True)]


def job_of(rng):
    count = rng.randint(1, 6)
    stages = []
    unread = []
    bundled = set()
    merged_share = rng.choice([0, 0.5, 1])
    for remaining in reversed(range(count)):
        is_last = remaining == 0
        number = len(stages)
        readable = [earlier for earlier in range(number) if earlier not in bundled]
        sources = rng.sample(readable, min(len(readable), rng.choice([0, 1, 1, 2])))
        if is_last:
            sources += unread
        sources = sorted(set(sources))
        size = rng.choice([0, 1, 2, 3, 5, 8] if rng.random() < 0.1 else [1, 2, 3, 5, 8])
        shapes = [reads(rng, source, len(stages[source].tasks), size) for source in sources]
        tasks = [
            TaskSpec(rng.choice([1, 1, 1, 4]), tuple(shape[index] for shape in shapes))
            for index in range(size)
        ]
        stage = StageSpec(
            tasks,
            is_durable=is_last,
            is_exclusive=rng.random() < 0.2,
            replaces_inputs=rng.random() < 0.1,
            prefetches=rng.random() < 0.2,
        )
        if size > 1 and not is_last and rng.random() < merged_share:
            stages += merged(stage, number, rng.randint(1, size // 2), rng.randint(1, 3))
            bundled.add(number)
        else:
            stages.append(stage)
        unread = [earlier for earlier in unread if earlier not in sources] + [len(stages) - 1]
    share = rng.choice([0, 0.3, 1])
    volatile = frozenset(number for number in range(len(stages)) if rng.random() < share)
    job = Job(stages, volatile, merged=frozenset(bundled))
    if rng.random() < 0.05 and stages[-1].tasks:
        job.poison = rng.choice(job.tasks(len(stages) - 1))
    return job


def reads(rng, source, outputs, tasks):
    """The input of each task: all outputs, a share as of a hot partition, or a mix of both."""
    share = rng.choice([0, 0, 0.5, 1])
    cuts = sorted([0, outputs, *(rng.randint(0, outputs) for _ in range(tasks - 1))])
    return [
        Input(source, range(*cuts[index : index + 2]) if rng.random() < share else range(outputs))
        for index in range(tasks)
    ]
