"""What a seed runs: jobs, workers and faults."""

import random
from dataclasses import dataclass, field

from laminar.batch.scheduling.stages import Input, StageSpec, TaskId, TaskSpec

FAULTS = ("crash", "reclaim", "drain", "freeze", "slow", "small disk", "damage", "arrival")
"""What can happen to a worker."""


@dataclass
class Job:
    """The last stage is the result."""

    stages: list[StageSpec]
    volatile: frozenset[int] = frozenset()
    """The stages whose tasks can give other rows each time."""
    poison: TaskId | None = None
    """A task that kills its worker."""

    def tasks(self, stage):
        return [TaskId(stage, index) for index in range(len(self.stages[stage].tasks))]

    def spec(self, task):
        return self.stages[task.stage].tasks[task.task]

    def inputs(self, task):
        return [TaskId(one.stage, index) for one in self.spec(task).inputs for index in one.tasks]

    def input_stages(self, stage):
        return {one.stage for task in self.stages[stage].tasks for one in task.inputs}


@dataclass
class Plan:
    """A task takes about a second per byte."""

    jobs: list[Job]
    slots: list[int]
    """Those of each first worker."""
    faults: list[tuple[float, str]] = field(default_factory=list)
    """Each strikes a random worker at that time."""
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


def job_of(rng):
    count, stages, unread = rng.randint(1, 6), [], []
    for number in range(count):
        is_last = number == count - 1
        sources = rng.sample(range(number), min(number, rng.choice([0, 1, 1, 2])))
        sources = sorted({*sources, *unread * is_last})
        size = rng.choice([0, 1, 2, 3, 5, 8] if rng.random() < 0.1 else [1, 2, 3, 5, 8])
        shapes = [reads(rng, source, len(stages[source].tasks), size) for source in sources]
        tasks = [
            TaskSpec(rng.choice([1, 1, 1, 4]), tuple(shape[index] for shape in shapes))
            for index in range(size)
        ]
        stages.append(StageSpec(tasks, is_durable=is_last, is_exclusive=rng.random() < 0.2))
        unread = [stage for stage in unread if stage not in sources] + [number]
    share = rng.choice([0, 0.3, 1])
    job = Job(stages, frozenset(number for number in range(count) if rng.random() < share))
    if rng.random() < 0.05 and stages[-1].tasks:
        job.poison = rng.choice(job.tasks(count - 1))
    return job


def reads(rng, source, outputs, tasks):
    """The input of each task: all outputs, a share as of a hot partition, or a mix of both."""
    share = rng.choice([0, 0, 0.5, 1])
    cuts = sorted([0, outputs, *(rng.randint(0, outputs) for _ in range(tasks - 1))])
    return [
        Input(source, range(*cuts[index : index + 2]) if rng.random() < share else range(outputs))
        for index in range(tasks)
    ]
