"""The execution plan of a job: stages, cut where rows change the worker. Pure.

Invariant: whatever keeps state or writes is behind an exchange, so that it sees barriers; whatever
is before the first exchange of its source sees none, and keeps nothing but a position.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import Source
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.stream import (
    EventTime,
    Filter,
    Fold,
    Job,
    Join,
    KeyBy,
    Map,
    Read,
    Step,
    Window,
    Write,
)

Functions: TypeAlias = tuple[Map | Filter, ...]
"""What is done to rows one after the other, without state."""


@dataclass(frozen=True, slots=True)
class Link:
    """An exchange between two stages."""

    name: str
    columns: tuple[str, ...]
    """The key; without one, rows stay on their worker."""


@dataclass(frozen=True, slots=True)
class SourceStage:
    """Reads, and sends into an exchange."""

    name: str
    source: Source
    functions: Functions
    event_time: EventTime | None
    timed_functions: Functions
    """Those that come after the rows have an event time."""
    output: Link


@dataclass(frozen=True, slots=True)
class Stage:
    """Receives from exchanges, computes, and sends into another one or a sink."""

    name: str
    inputs: tuple[Link, ...]
    """One, or the two of a join."""
    operator: Fold | Join | None
    """What keeps state, if anything does."""
    functions: Functions
    """What is done to the rows that it makes."""
    output: Link | Sink
    late: Sink | None = None
    """Where rows go that come too late for their window."""


@dataclass(slots=True)
class Plan:
    """All stages of a job, each before those whose rows it gets."""

    sources: list[SourceStage] = field(default_factory=list)
    stages: list[Stage] = field(default_factory=list)
    links: list[Link] = field(default_factory=list)

    def link(self, columns: tuple[str, ...]) -> Link:
        """A new exchange."""
        self.links.append(Link(str(len(self.links)), columns))
        return self.links[-1]


def make_plan(job: Job) -> Plan:
    """Cut a job into stages. A stream that is used twice is read twice."""
    plan = Plan()
    write = job.last.operation
    if not isinstance(write, Write):
        raise TypeError("a job ends with write")
    _add(plan, job.last.inputs[0], write.sink)
    return plan


def _add(plan: Plan, step: Step, output: Link | Sink) -> None:
    """Add the stage that ends with ``step``, and those before it."""
    event_time: EventTime | None = None
    functions, timed = (), ()  # type: tuple[Functions, Functions]
    while isinstance(step.operation, Map | Filter | EventTime):
        if not isinstance(step.operation, EventTime):
            functions = (step.operation, *functions)
        elif event_time is None:  # the last one counts
            event_time, functions, timed = step.operation, (), functions
        step = step.inputs[0]
    first = step.operation
    if isinstance(first, Read):
        if not isinstance(output, Link):
            local = plan.link(())
            plan.stages.append(Stage(str(len(plan.stages)), (local,), None, (), output))
            output = local
        name = str(len(plan.sources))
        plan.sources.append(SourceStage(name, first.source, functions, event_time, timed, output))
        return
    if not isinstance(first, Fold | Join):
        raise TypeError(f"{first} cannot begin a stage")
    links = []
    for keyed in step.inputs:
        if not isinstance(keyed.operation, KeyBy):
            raise TypeError(f"{first} takes keyed rows")
        links.append(plan.link(keyed.operation.columns))
    inputs = [keyed.inputs[0] for keyed in step.inputs]
    if (
        isinstance(first, Fold)
        and isinstance(first.function, Aggregates)
        and not isinstance(first.window, Window)
    ):  # fewer rows travel, most of all of frequent keys
        inputs = [Step(Map(first.function.partial), tuple(inputs))]
        first = replace(first, function=replace(first.function, partials=True))
    window = first.window if isinstance(first, Fold) else None
    late = window.late if isinstance(window, Window) else None
    plan.stages.append(Stage(str(len(plan.stages)), tuple(links), first, functions, output, late))
    for before, link in zip(inputs, links, strict=True):
        _add(plan, before, link)


def describe(plan: Plan) -> list[str]:
    """The steps of a job in words, as far as its checkpoints depend on them.

    Functions may change between two runs; what is kept, by what, and where rows go may not.
    """
    return [
        *(f"read {stage.source.kind} into {stage.output.name}" for stage in plan.sources),
        *(line for stage in plan.stages for line in _describe(stage)),
    ]


def _describe(stage: Stage) -> Iterator[str]:
    for link in stage.inputs:
        yield f"key_by {', '.join(link.columns)}" if link.columns else "write without a key"
    operator = stage.operator
    if isinstance(operator, Fold):
        yield f"{_window(operator)}{_fold(operator)}"
    elif operator is not None:
        yield f"join within {operator.within_us} us" if operator.times else "join"
    output = stage.output
    yield f"into {output.name}" if isinstance(output, Link) else f"write {output.kind}"


def _fold(fold: Fold) -> str:
    if isinstance(fold.function, Aggregates):
        return f"aggregate {fold.function.describe()}"
    return f"fold {', '.join(f'{field.name} {field.type}' for field in fold.state)}"


def _window(fold: Fold) -> str:
    window = fold.window
    if isinstance(window, Window):
        return f"window {window.length_us} us every {window.every_us} us: "
    return "" if window is None else "at the end: "
