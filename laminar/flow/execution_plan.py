"""The execution plan of a job: stages, connected by exchanges. Pure.

Invariant: every stateful operator and sink is behind an exchange, so that it receives barriers.
Checkpoints refer to sources, stages and links by name. A new job's are numbered; a resumed job's
get the names that the same steps had before.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Final, TypeAlias

from laminar.errors import ConfigError
from laminar.flow import steps
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import Source, dead_letter_rows, decoded_rows
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.windows import Grid, pane_partials
from laminar.flow.steps import DROP, WINDOW, EventTime, Fold, Join, Map, Stateless, Step, Window
from laminar.flow.stream import Job

LINKS_MAX: Final = 1000
"""Each link uses one of a connection's channels."""

DEAD_LETTERS: Final = "dead-letters-"
"""Followed by the name of a source, this names the link, stage and sink of its dead letters."""

_Path: TypeAlias = tuple[Step, tuple[Stateless, ...]]
"""A source or stateful step, and the stateless operations that follow it."""


@dataclass(frozen=True, slots=True)
class Link:
    """An exchange between two stages."""

    name: str
    columns: tuple[str, ...]
    """The key; without one, rows stay on their worker."""
    side: int = 0
    """The input of the operator that it feeds. A union has several links to one side."""


@dataclass(frozen=True, slots=True)
class Branch:
    """One output of a stage. A prefix of operations that branches share is computed once."""

    name: str
    """The link's name, or the name under which the sink's transactions are checkpointed."""
    operations: tuple[Stateless, ...]
    sink: Sink | None = None
    label: str | None = None
    """The user's name for the sink."""
    slot: int = 0
    """For a source, the number under which the watermarks of its splits are checkpointed."""
    version: str | None = None
    """For a sink with a key and without a version, the event-time column that serves as one."""

    @property
    def functions(self) -> list[object]:
        """The functions and conditions of the branch's maps and filters."""
        functions: list[object] = []
        for operation in self.operations:
            if isinstance(operation, steps.Filter):
                functions.append(operation.condition)
            elif isinstance(operation, Map) and not operation.planned:
                functions.append(operation.function)
        return functions

    @property
    def event_time(self) -> EventTime | None:
        """The last event-time operation, which generates the watermarks."""
        return next(
            (step for step in reversed(self.operations) if isinstance(step, EventTime)), None
        )

    @property
    def up_to_event_time(self) -> tuple[Stateless, ...]:
        """The operations up to and including :attr:`event_time`, which must exist."""
        place = [id(operation) for operation in self.operations].index(id(self.event_time))
        return self.operations[: place + 1]


@dataclass(slots=True)
class SourceStage:
    """Reads a source into links."""

    name: str
    source: Source
    outputs: list[Branch] = field(default_factory=list)
    label: str | None = None
    """The user's name for the source."""


@dataclass(slots=True)
class Stage:
    """Receives from links, runs at most one stateful operator, and feeds links and sinks."""

    name: str
    inputs: tuple[Link, ...]
    operator: Fold | Join | None
    outputs: list[Branch] = field(default_factory=list)
    late: dict[int, Branch] = field(default_factory=dict)
    """The sinks for late rows, by side."""
    lateness_us: int = 0
    """The greatest of the sources whose event time reaches the stage."""

    @property
    def sorts_rows(self) -> bool:
        """Whether the input waits for the watermark, to be processed in event-time order."""
        return isinstance(self.operator, Fold) and self.operator.sorts_rows

    @property
    def follows_source(self) -> bool:
        """Whether the results depend on the order in which the source has its rows."""
        return isinstance(self.operator, Fold) and self.operator.order == "source"

    @property
    def output_links(self) -> list[str]:
        """The names of the links that the stage feeds."""
        return [branch.name for branch in self.outputs if branch.sink is None]

    @property
    def reduction(self) -> steps.Reduction | None:
        """What the operator keeps for each key, if it is a fold."""
        return self.operator.reduction if isinstance(self.operator, Fold) else None

    @property
    def description(self) -> str:
        """Names the stateful step in messages."""
        if self.operator is not None and self.operator.name is not None:
            return f"the step {self.operator.name!r}"
        method = self.operator.method if isinstance(self.operator, Fold) else "join"
        return f"the {method} by {', '.join(self.inputs[0].columns)}"

    @property
    def has_dead_letters(self) -> bool:
        """Whether the stage only writes the dead letters of a source."""
        return self.name.startswith(DEAD_LETTERS)

    @property
    def uses_time(self) -> bool:
        """Whether the operator acts on watermarks before the end of the input."""
        operator = self.operator
        if isinstance(operator, Fold):
            windowed = isinstance(operator.window, Window | steps.Session)
            return bool(operator.timer or operator.ttl or windowed or self.sorts_rows)
        return operator is not None and operator.times is not None

    @property
    def window_ranking(self) -> Ranking | None:
        """The ranking by window that all output goes straight into, if there is one."""
        match self.outputs:
            case [Branch(operations=[Map(Ranking() as ranking)])] if ranking.by == (WINDOW,):
                return ranking
        return None


@dataclass(slots=True)
class Plan:
    """All stages of a job, each after the stages that feed it."""

    shared: bool = True
    """Whether a stream that is used twice is computed once; false for jobs started by 0.1."""
    sources: list[SourceStage] = field(default_factory=list)
    stages: list[Stage] = field(default_factory=list)
    links: list[Link] = field(default_factory=list)
    submitted_us: int = 0
    """The wall-clock time of submission, the same for all workers."""
    available_now: bool = False
    """Whether this run stops when it has read what the sources had at submission."""
    is_committed: bool = False
    """Whether all output of the checkpoint that this run starts from is known to be published."""
    newest_record: int = 0
    """The number of the last record that the job's log had when this run was planned."""

    @property
    def senders(self) -> list[SourceStage | Stage]:
        """The sources, then the stages."""
        return [*self.sources, *self.stages]

    @property
    def source_branches(self) -> list[Branch]:
        """The outputs of all sources."""
        return [branch for source in self.sources for branch in source.outputs]

    def consumers(self, source: SourceStage) -> dict[str, Stage]:
        """The stages that a source feeds directly, by link."""
        links = {branch.name for branch in source.outputs}
        inputs = ((link.name, stage) for stage in self.stages for link in stage.inputs)
        return {name: stage for name, stage in inputs if name in links}

    def has_one_reader(self, source: SourceStage) -> bool:
        """Whether one worker reads the splits of an ordered source, because their order matters.

        It also decides between rows with equal versions or timestamps.
        """
        times = {branch.name: branch.event_time for branch in source.outputs}
        untimed = {name for name, time in times.items() if time is None or time.processing}
        for stage in self.stages:
            fold, inputs = stage.operator, {link.name for link in stage.inputs}
            if isinstance(stage.reduction, steps.Upsert):
                if inputs & {*times, *untimed}:
                    return True
            elif isinstance(fold, Fold) and fold.order and fold.depends_on_order:
                if inputs & times.keys():
                    return True
            elif inputs & untimed and not isinstance(stage.reduction, Aggregates):
                untimed.update(stage.output_links)  # only totals forget the order of their rows
        return False

    def origins(self) -> dict[str, set[str]]:
        """For each link, the source links whose event time reaches it."""
        origins: dict[str, set[str]] = {}
        for branch in self.source_branches:
            origins[branch.name] = {branch.name} if branch.event_time else set()
        for stage in self.stages:
            inputs = {name for link in stage.inputs for name in origins[link.name]}
            origins |= dict.fromkeys(stage.output_links, inputs)
        return origins

    def time_groups(self) -> dict[str, set[str]]:
        """For each source link, those whose watermarks an operator combines with its own."""
        origins = self.origins()
        groups: dict[str, set[str]] = {branch.name: set() for branch in self.source_branches}
        for stage in self.stages:
            if stage.uses_time:
                inputs = {name for link in stage.inputs for name in origins[link.name]}
                for name in inputs:
                    groups[name] |= inputs
        return groups


def make_plan(job: Job, *, shared: bool = True) -> Plan:
    """Cut a job into stages."""
    planner = _Planner(Plan(shared))
    for step in (job.last, *job.others):
        if not isinstance(step.operation, steps.Write):
            raise TypeError("a job must end with write")
        planner.write(step.inputs[0], step.operation)
    _add_lateness(planner.plan)
    _add_dead_letters(planner.plan)
    return planner.plan


def late_sink_name(stage: str, side: int) -> str:
    """The name under which the transactions of a sink for late rows are checkpointed."""
    return f"{stage}-late-right" if side else f"{stage}-late"


class _Planner:
    """Walks from the sinks to the sources."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self._numbers = count()
        self._planned: dict[Step, SourceStage | Stage] = {}

    def write(self, step: Step, write: steps.Write) -> None:
        paths = _paths(step)
        origin, operations = next(paths)
        if next(paths, None) is None and not isinstance(origin.operation, steps.Read):
            stage = self._stage_of(origin)
        else:
            stage, operations = self._add_stage(None, (), [step]), ()
        name = f"{stage.name}-{len(stage.outputs)}" if stage.outputs else stage.name
        fold, version = origin.operation, None
        if isinstance(fold, Fold) and isinstance(fold.reduction, steps.Upsert):
            version = fold.time if fold.order == "time" else None
        stage.outputs.append(Branch(name, operations, write.sink, write.name, version=version))

    def _stage_of(self, step: Step) -> SourceStage | Stage:
        if step not in self._planned or not self.plan.shared:
            self._planned[step] = self._new_stage(step)
        return self._planned[step]

    def _new_stage(self, step: Step) -> SourceStage | Stage:
        operation = step.operation
        if isinstance(operation, steps.Read):
            name = str(len(self.plan.sources))
            self.plan.sources.append(SourceStage(name, operation.source, label=operation.name))
            return self.plan.sources[-1]
        key = step.inputs[0].operation
        if not isinstance(operation, Fold | Join) or not isinstance(key, steps.KeyBy):
            raise TypeError(f"{operation} cannot start a stage")
        inputs = [keyed.inputs[0] for keyed in step.inputs]
        if isinstance(operation, Fold) and (combiner := _combiner(operation, key.columns)):
            inputs = [Step(Map(combiner, planned=True), tuple(inputs))]
            operation = replace(operation, combined=isinstance(operation.reduction, Aggregates))
        stage = self._add_stage(operation, key.columns, inputs)
        for side, sink in enumerate(operation.late):
            if isinstance(sink, Sink):
                stage.late[side] = Branch(late_sink_name(stage.name, side), (), sink)
        return stage

    def _add_stage(
        self, operator: Fold | Join | None, key: tuple[str, ...], sides: list[Step]
    ) -> Stage:
        feeds: dict[Link, _Path] = {}
        for side, step in enumerate(sides):
            for path in _paths(step):
                feeds[self._add_link(key, side)] = path
        stage = Stage(str(next(self._numbers)), tuple(feeds), operator)
        for link, (origin, operations) in feeds.items():
            outputs = self._stage_of(origin).outputs
            outputs.append(Branch(link.name, operations, slot=len(outputs)))
        self.plan.stages.append(stage)
        return stage

    def _add_link(self, key: tuple[str, ...], side: int) -> Link:
        if len(self.plan.links) == LINKS_MAX:
            raise ConfigError(f"the job needs more than {LINKS_MAX} exchanges: split it up")
        self.plan.links.append(Link(str(len(self.plan.links)), key, side))
        return self.plan.links[-1]


def _paths(step: Step) -> Iterator[_Path]:
    """Where the rows of ``step`` come from. Operations after a union apply to each input."""
    operations: tuple[Stateless, ...] = ()
    while isinstance(step.operation, Stateless):
        operations, step = (step.operation, *operations), step.inputs[0]
    if not isinstance(step.operation, steps.Union):
        yield step, operations
        return
    for upstream in step.inputs:
        for origin, earlier in _paths(upstream):
            yield origin, (*earlier, *operations)


def _combiner(fold: Fold, key: tuple[str, ...]) -> steps.Function | None:
    """A function that shrinks batches before the exchange, if ``fold`` does not need every row."""
    reduction, window = fold.reduction, fold.window
    if fold.ttl or isinstance(window, steps.Session) or fold.late[0] not in (None, DROP):
        return None
    if isinstance(reduction, Ranking):
        return reduction if fold.by == key else None
    if not isinstance(reduction, Aggregates) or reduction.distinct:
        return None
    if not isinstance(window, Window):
        return reduction.partial
    return None if WINDOW in key else partial(pane_partials, reduction, Grid(window))


def _add_lateness(plan: Plan) -> None:
    times = {branch.name: branch.event_time for branch in plan.source_branches}
    origins = plan.origins()
    for stage in plan.stages:
        reaching = (times[name] for link in stage.inputs for name in origins[link.name])
        stage.lateness_us = max((time.lateness_us for time in reaching if time), default=0)


def _add_dead_letters(plan: Plan) -> None:
    """Route undecodable messages to their sinks. Not numbered, so a resumed job can add them."""
    routed: set[int] = set()
    for stage in plan.sources:
        sink = getattr(stage.source, "dead_letters", None)
        if sink is None:
            continue
        decode = Map(decoded_rows, planned=True)
        stage.outputs = [
            replace(branch, operations=(decode, *branch.operations)) for branch in stage.outputs
        ]
        if id(stage.source) not in routed:
            routed.add(id(stage.source))
            link = Link(DEAD_LETTERS + stage.name, ())
            plan.links.append(link)
            stage.outputs.append(Branch(link.name, (Map(dead_letter_rows),)))
            plan.stages.append(Stage(link.name, (link,), None, [Branch(link.name, (), sink)]))
