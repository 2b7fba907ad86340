"""The dependency graph of a job: which outputs exist, which are needed, and which were read.

Two stages of thousands of tasks have millions of dependencies, so edges are not stored per task.
Tasks with the same inputs form a *group*, and the outputs that one ``Input`` names form a *span*,
which all of its readers share. An all-to-all shuffle then has a single edge::

    stage 1                        stage 2
    task 0 ─┐                     ┌─ task 0
    task 1 ─┼─ span ◀───── group ─┼─ task 1
    task 2 ─┘                     └─ task 2

Need is a reference count. A group with a waiting task adds one to the ``demand`` of each span that
it reads. If an output is missing from a span in demand, its task waits to run, and so on upstream.
"""

from __future__ import annotations

import heapq
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Generic

from laminar.batch.scheduling.orders import H
from laminar.batch.scheduling.stages import Input, StageSpec, TaskId


@dataclass(slots=True, eq=False)
class Task(Generic[H]):
    """The state of one task. Only :class:`Lineage` changes the fields."""

    id: TaskId
    stage: StageSpec
    size_bytes: int
    group: Group[H]
    spans: tuple[_Span[H], ...] = ()
    """The spans that include the task's output."""
    is_running: bool = False
    is_finished: bool = False
    """Whether the task has produced an output from the current versions of its inputs. This stays
    true when the output is lost or dropped."""
    digest: Hashable = None
    """The digest of the latest output, to compare with that of a rerun."""
    output: H | None = None

    @property
    def is_needed(self) -> bool:
        """Whether the task must run if it has no output."""
        return any(span.demand for span in self.spans)

    @property
    def is_consumed(self) -> bool:
        """Whether only a later loss could make another task read this task's output."""
        readers = (group for span in self.spans for group in span.readers)
        return not self.is_needed and not any(group.running_count for group in readers)

    @property
    def is_startable(self) -> bool:
        """Whether the task waits for nothing but a slot."""
        return self in self.group.waiting and self.group.has_inputs


@dataclass(slots=True, eq=False)
class _Span(Generic[H]):
    """The outputs of consecutive tasks of one stage."""

    tasks: list[Task[H]]
    missing: dict[Task[H], None]
    """The tasks that have no output."""
    readers: list[Group[H]] = field(default_factory=list)
    version: int = 0
    """The number of times that an output has appeared, moved or gone."""
    demand: int = 0
    """The number of readers with a waiting task, plus one while the caller holds the span."""


@dataclass(slots=True, eq=False)
class Group(Generic[H]):
    """The tasks of a stage that have the same inputs."""

    rank: tuple[bool, int]
    """``(keeps its inputs, index of the group)``. The lowest rank starts first: groups that free
    their inputs, and then the earliest."""
    inputs: tuple[_Span[H], ...]
    waiting: dict[Task[H], None] = field(default_factory=dict)
    """The tasks that must run, as a stack: the last one starts first."""
    started: dict[Task[H], None] = field(default_factory=dict)
    """The tasks that are running or finished."""
    running_count: int = 0
    is_queued: bool = False
    """Whether the group is in the lineage's queue, or is set aside from it."""

    @property
    def has_inputs(self) -> bool:
        """Whether all outputs that the group reads exist."""
        return not any(span.missing for span in self.inputs)

    @property
    def sources(self) -> list[Task[H]]:
        """The tasks whose outputs the group reads."""
        return [task for span in self.inputs for task in span.tasks]

    def next_startable(self) -> Task[H] | None:
        """Peek at the waiting task to start first; None if none waits or an input is missing."""
        if not self.waiting or not self.has_inputs:
            return None
        # popitem skips deleted entries once; reversed would skip them on every call.
        task, _ = self.waiting.popitem()
        self.waiting[task] = None
        return task


class Lineage(Generic[H]):
    """The tasks of one job, their dependencies, and the queue of tasks that can start."""

    def __init__(self) -> None:
        self.tasks: dict[int, list[Task[H]]] = {}
        """The tasks of each stage."""
        self.finished_count = 0
        self.unneeded_tasks: list[Task[H]] = []
        """Running tasks whose output is no longer needed, for the caller to pop and cancel."""
        self._spans: dict[Input, _Span[H]] = {}
        self._held: dict[int, _Span[H]] = {}
        """For each held stage, the span of all its outputs."""
        self._groups: list[Group[H]] = []
        self._queue: list[tuple[bool, int]] = []
        """A heap of the ranks of the groups that can start a task. A group that no longer can is
        removed only when it reaches the top."""

    def add(self, number: int, stage: StageSpec) -> None:
        """Add and hold a stage; ``ValueError`` if it exists, or reads a stage that is not held."""
        self._check_new_stage(number, stage)
        start_order = _start_order(stage)
        distinct_inputs = dict.fromkeys(stage.tasks[index].inputs for index in start_order)
        groups = {inputs: self._add_group(stage, inputs) for inputs in distinct_inputs}
        tasks = []
        for index, spec in enumerate(stage.tasks):
            tasks.append(Task(TaskId(number, index), stage, spec.size_bytes, groups[spec.inputs]))
        self.tasks[number] = tasks

        all_outputs = self._span_of(Input(number, range(len(tasks))))
        all_outputs.demand += 1
        self._held[number] = all_outputs
        # In reverse, because the waiting tasks of a group are a stack.
        self._propagate_need(tasks[index] for index in reversed(start_order))

    def release(self, stage: int) -> None:
        """Stop holding ``stage``, so that only its readers need its outputs."""
        span = self._held.pop(stage)
        span.demand -= 1
        self._propagate_need(span.missing)

    def version(self, source: Input) -> int:
        """How often an output of ``source`` has changed since a task first named that input."""
        return self._spans[source].version

    def is_complete(self, stage: int) -> bool:
        """Whether all outputs of a held stage exist."""
        return not self._held[stage].missing

    def next_startable(self) -> Task[H] | None:
        """Peek at a waiting task whose inputs exist, from the group with the lowest rank."""
        while self._queue:
            _, group_index = self._queue[0]
            group = self._groups[group_index]
            if task := group.next_startable():
                return task
            group.is_queued = False
            heapq.heappop(self._queue)
        return None

    def set_aside(self) -> None:
        """Take the group of the task that :meth:`next_startable` just returned off the queue."""
        heapq.heappop(self._queue)

    def put_back(self, group: Group[H]) -> None:
        """Return a group to the queue after :meth:`set_aside`."""
        group.is_queued = False
        self._enqueue(group)

    def set_running(self, task: Task[H], is_running: bool) -> None:
        """Record that an attempt of ``task`` has started, or that its last one gave no output."""
        self._record_running(task, is_running)
        self._propagate_need([task])

    def finish(self, task: Task[H], output: H, digest: Hashable) -> list[Task[H]]:
        """Record the output of ``task``.

        If this is a rerun that gave other rows, return the tasks that depend on the old rows. The
        caller must :meth:`reset` them.
        """
        stale_readers = []
        if not task.is_finished:
            self.finished_count += 1
        elif digest != task.digest:
            stale_readers = _started_dependents(task)
        task.is_finished = True
        task.digest = digest
        self._record_running(task, False)
        self.set_output(task, output)
        return stale_readers

    def reset(self, tasks: Iterable[Task[H]]) -> None:
        """Forget that ``tasks`` have run."""
        for task in tasks:
            if task.is_finished:
                self.finished_count -= 1
            task.is_finished = False
            self._record_running(task, False)
            self.set_output(task, None)

    def set_output(self, task: Task[H], output: H | None) -> None:
        """Record the new handle of a task's output, or None if the output is gone."""
        task.output = output
        for span in task.spans:
            span.version += 1
            if output is None:
                span.missing[task] = None
            elif task in span.missing:
                del span.missing[task]
                if not span.missing:
                    for group in span.readers:
                        self._enqueue(group)
        self._propagate_need([task])

    def _check_new_stage(self, number: int, stage: StageSpec) -> None:
        if number in self.tasks:
            raise ValueError(f"stage {number} exists already")
        sources = (source for spec in stage.tasks for source in spec.inputs)
        for source in sources:
            if source.stage not in self._held:
                raise ValueError(f"stage {number} reads stage {source.stage}, which is not held")

    def _record_running(self, task: Task[H], is_running: bool) -> None:
        """Set ``task.is_running``, and keep the records of its group in step."""
        group = task.group
        if is_running != task.is_running:
            group.running_count += 1 if is_running else -1
        task.is_running = is_running
        if is_running or task.is_finished:
            group.started[task] = None
        else:
            group.started.pop(task, None)

    def _propagate_need(self, tasks: Iterable[Task[H]]) -> None:
        """Decide whether ``tasks`` wait to run, and pass each change of need on to their inputs."""
        worklist = list(tasks)
        for task in worklist:  # grows during the loop
            group = task.group
            must_run = task.output is None and task.is_needed
            if task.is_running and not must_run:
                self.unneeded_tasks.append(task)

            had_waiting = bool(group.waiting)
            if must_run and not task.is_running:
                group.waiting[task] = None
                self._enqueue(group)
            else:
                group.waiting.pop(task, None)

            if bool(group.waiting) != had_waiting:
                worklist.extend(_change_demand(group.inputs, 1 if group.waiting else -1))

    def _enqueue(self, group: Group[H]) -> None:
        if group.waiting and not group.is_queued and group.has_inputs:
            group.is_queued = True
            heapq.heappush(self._queue, group.rank)

    def _add_group(self, stage: StageSpec, inputs: Iterable[Input]) -> Group[H]:
        rank = (not stage.replaces_inputs, len(self._groups))
        distinct_inputs = dict.fromkeys(inputs)
        group = Group(rank, tuple(map(self._span_of, distinct_inputs)))
        self._groups.append(group)
        for span in group.inputs:
            span.readers.append(group)
        return group

    def _span_of(self, source: Input) -> _Span[H]:
        """The span for ``source``, which is created on first use."""
        if source not in self._spans:
            tasks = [self.tasks[source.stage][index] for index in source.tasks]
            missing = dict.fromkeys(task for task in tasks if task.output is None)
            span = _Span(tasks, missing)
            self._spans[source] = span
            for task in tasks:
                task.spans += (span,)
        return self._spans[source]


def _start_order(stage: StageSpec) -> list[int]:
    """The indices of a stage's tasks, largest first. Tasks up to ``outsized_bytes`` keep order."""

    def priority(index: int) -> float:
        return max(stage.outsized_bytes, stage.tasks[index].size_bytes)

    return sorted(range(len(stage.tasks)), key=priority, reverse=True)


def _change_demand(spans: Iterable[_Span[H]], readers: int) -> list[Task[H]]:
    """Add to the waiting ``readers`` of ``spans``; return the tasks whose need may have changed."""
    affected_tasks: list[Task[H]] = []
    for span in spans:
        was_needed = span.demand > 0
        span.demand += readers
        if was_needed != (span.demand > 0):
            affected_tasks.extend(span.missing)
    return affected_tasks


def _started_dependents(source: Task[H]) -> list[Task[H]]:
    """The running and finished tasks that depend on ``source``, directly or not."""
    worklist = [source]
    visited_spans: set[_Span[H]] = set()
    visited_groups: set[Group[H]] = set()
    for task in worklist:  # grows during the loop
        for span in task.spans:
            if span in visited_spans:
                continue
            visited_spans.add(span)
            for group in span.readers:
                if group not in visited_groups:
                    visited_groups.add(group)
                    worklist.extend(group.started)
    return worklist[1:]
