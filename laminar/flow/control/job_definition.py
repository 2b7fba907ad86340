"""The definition of a job, which shows whether it was edited since its last run.

Invariant: a job succeeds without running only if it is the job that wrote the output.
"""

from __future__ import annotations

from typing import Final

import msgspec

from laminar.flow import steps
from laminar.flow.control.step_graph import Graph, Node
from laminar.flow.control.traits import target_of
from laminar.flow.control.value_digest import Digests, digests_of, runtime
from laminar.flow.steps import Step
from laminar.flow.stream import Job

TRAITS_FORMAT: Final = 8
"""The plan format of 0.7.0, whose traits are computed as they are now."""

_METHODS: Final = {
    steps.Map: "map",
    steps.Filter: "filter",
    steps.EventTime: "event_time",
    steps.Union: "union",
    steps.KeyBy: "key_by",
    steps.Join: "join",
}


class Definition(msgspec.Struct, frozen=True):
    """Part of the stored plan."""

    runtime: str
    steps: tuple[Digests, ...]
    """In the order in which the job lists them. Each covers a step, and those before it."""

    def compared_with(self, other: Definition) -> list[str]:
        """The digests that mean the same in both definitions."""
        if self.runtime == other.runtime:
            return [digests.exact for digests in self.steps]
        return [digests.portable for digests in self.steps]

    def is_same(self, other: Definition) -> bool:
        """Whether both have the same steps in the same order."""
        return self.compared_with(other) == other.compared_with(self)


def definition_of(job: Job) -> Definition:
    """Reads the source files of the job's functions."""
    done: dict[Step, Digests] = {}
    for step in _steps_of(job):
        done[step] = digests_of(step.operation, [done[upstream] for upstream in step.inputs])
    return Definition(runtime(), tuple(done.values()))


def edit_of(job: Job, before: Definition, now: Definition) -> str | None:
    """Describe the first difference of ``job``, if there is one. The order of sinks is none."""
    known, current = set(before.compared_with(now)), now.compared_with(before)
    for step, digest in zip(_steps_of(job), current, strict=True):
        if digest not in known:
            edit = f"{_describe(step)} is new or was edited"
            if before.runtime != now.runtime:
                edit += f", or has no source file and ran on {before.runtime}"
            return edit
    return "a step was removed" if known.difference(current) else None


def edit_of_migrated(before: Graph, now: Graph, plan_format: int) -> str | None:
    """Like :func:`edit_of`, from the graph that releases up to 0.7.0 stored instead."""
    old = {node.key: node for node in before}
    for node in now:
        earlier = old.pop(node.key, None)
        if earlier is None or earlier.columns != node.columns:
            return f"{node} is new or was edited"
        if earlier.target not in (None, node.target):
            return f"{node} replaces {earlier}"
        if plan_format >= TRAITS_FORMAT and not _has_same_code(earlier, node):
            return f"a function of or before {node} was edited, or ran on another version of Python"
    return f"{next(iter(old.values()))} was removed" if old else None


def _has_same_code(old: Node, new: Node) -> bool:
    if sorted(edge.traits for edge in old.inputs) != sorted(edge.traits for edge in new.inputs):
        return False
    return old.target is not None or set(old.traits) <= set(new.traits)


def _steps_of(job: Job) -> list[Step]:
    """Each step once, after its inputs."""
    listed: dict[Step, None] = {}
    pending = [*reversed(job.others), job.last]
    while pending:
        if missing := [upstream for upstream in pending[-1].inputs if upstream not in listed]:
            pending += reversed(missing)
        else:
            listed[pending.pop()] = None
    return list(listed)


def _describe(step: Step) -> str:
    operation = step.operation
    if isinstance(operation, steps.Read):
        return f"the {operation.source.kind} source {target_of(operation.source) or ''}".rstrip()
    if isinstance(operation, steps.Write):
        return f"the {operation.sink.kind} sink {target_of(operation.sink) or ''}".rstrip()
    if isinstance(operation, steps.Fold):
        return f"the step by {', '.join(operation.by)}"
    return f"a call of {_METHODS.get(type(operation), 'a method')}"
