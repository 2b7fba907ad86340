"""Builds the dashboard's model of a streaming job from the reports of its workers. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from laminar.admin.overview import (
    RECENT_S,
    Activity,
    CheckpointView,
    Figure,
    Headline,
    Overview,
    Recorder,
    StepView,
    WorkerRow,
)
from laminar.admin.statistics import JobStatistics
from laminar.flow.control.step_load import Load, StepLoad, describe_limit
from laminar.flow.control.traits import target_of
from laminar.flow.execution_plan import Branch, Plan, Stage
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime.step_meter import StepSample, step_key, user_name
from laminar.flow.runtime.watermarks import format_time
from laminar.flow.steps import Fold, Session, Window
from laminar.support.units import duration, plural

CHECKPOINTS_MAX: Final = 5
TEXT_LENGTH_MAX: Final = 300


class Reading(NamedTuple):
    """One report of a worker."""

    clock_s: float
    """The worker's own clock."""
    received_s: float
    """In seconds since the start of the run."""
    counts: Mapping[str, int]
    steps: Mapping[str, StepSample]

    def of(self, key: str) -> StepSample:
        """The sample of a step, which a standby does not have yet."""
        return self.steps.get(key, StepSample())


class _Step(NamedTuple):
    key: str
    name: str
    details: str
    inputs: tuple[str, ...] = ()
    is_keyed: bool = False


class JobOverview:
    """Keeps the recent history of a job."""

    def __init__(self, name: str, plan: Plan) -> None:
        self._name = name
        self._steps = list(_steps_of(plan))
        self._numbers = {step.key: number for number, step in enumerate(self._steps, 1)}
        self._first: dict[str, Reading] = {}
        self._recent: dict[str, deque[Reading]] = {}
        """Standbys and lost workers keep only their last report, whose rows are in the totals."""
        self._checkpoints: deque[JobStatistics] = deque(maxlen=CHECKPOINTS_MAX)
        self._recorder = Recorder()

    def add(self, worker: str, reading: Reading) -> None:
        """Record a report."""
        self._first.setdefault(worker, reading)
        recent = self._recent.setdefault(worker, deque())
        while len(recent) > 1 and recent[1].clock_s <= reading.clock_s - RECENT_S:
            recent.popleft()
        recent.append(reading)

    def overview(
        self,
        job: JobStatistics,
        active: Sequence[str],
        seconds: float,
        now: float,
        outcome: str = "",
        error: str = "",
    ) -> Overview:
        """The page ``seconds`` into the run, at the Unix time ``now``.

        Once there is an ``outcome``, loads are averages over the whole run.
        """
        if job.checkpoint and all(job.checkpoint != old.checkpoint for old in self._checkpoints):
            self._checkpoints.appendleft(job)
        for worker in self._recent.keys() - set(active):
            self._first[worker] = last = self._recent[worker][-1]
            self._recent[worker] = deque([last])
        latest = {worker: self._recent[worker][-1] for worker in active}
        silent = {
            worker: duration(seconds - reading.received_s)
            for worker, reading in latest.items()
            if not outcome and seconds - reading.received_s > RECENT_S
        }
        periods = {
            worker: (self._first[worker] if outcome else self._recent[worker][0], reading)
            for worker, reading in latest.items()
            if worker not in silent and len(self._recent[worker]) > 1
        }
        loads = [self._load(step, periods) for step in self._steps]
        limit = describe_limit(loads) if periods and job.epochs else ""
        if silent:
            worker = min(silent)
            limit = f"Limited by {worker}, which has been unresponsive for {silent[worker]}."
        state = outcome or ("running" if job.epochs else "starting")
        worker_state = "stopped" if outcome else "active"
        subtitle = plural(job.workers, "worker")
        activity = Activity(
            Headline(
                self._name, state, seconds, ended=bool(outcome), is_job=True, subtitle=subtitle
            ),
            totals=(
                Figure("rows read", job.rows_read, "rows"),
                Figure("rows written", job.rows_written, "rows"),
                Figure("late rows", job.rows_late, "rows"),
                Figure("dead letters", job.dead_letters, "rows"),
            ),
            workers=tuple(
                _worker_row(worker, "unresponsive" if worker in silent else worker_state, reading)
                for worker, reading in latest.items()
            ),
            notes=tuple(_notes(job)),
            limit=limit,
            error=_printable(error),
            steps=tuple(
                self._view(step, load, list(latest.values()), now)
                for step, load in zip(self._steps, loads, strict=True)
            ),
            checkpoints=tuple(
                CheckpointView(
                    old.checkpoint, now - old.checkpoint_at, old.checkpoint_s, old.checkpoint_bytes
                )
                for old in self._checkpoints
            ),
        )
        return self._recorder.add(activity)

    def _load(self, step: _Step, periods: Mapping[str, tuple[Reading, Reading]]) -> StepLoad:
        loads = [_load_on(worker, step.key, *period) for worker, period in periods.items()]
        title = f"step {self._numbers[step.key]} ({step.name})"
        return StepLoad(title, not step.inputs, step.is_keyed, loads)

    def _view(self, step: _Step, load: StepLoad, active: Sequence[Reading], now: float) -> StepView:
        samples = [recent[-1].of(step.key) for recent in self._recent.values()]
        watermark = min((reading.of(step.key).watermark for reading in active), default=END_OF_TIME)
        has_time = BEGIN_OF_TIME < watermark < END_OF_TIME
        is_sink = step.key.startswith("sink")
        waits = (min(1.0, worker.blocked + worker.paused) for worker in load.workers)
        return StepView(
            number=self._numbers[step.key],
            name=step.name,
            details=step.details,
            inputs=tuple(self._numbers[key] for key in step.inputs),
            rows_in=sum(sample.rows_in for sample in samples),
            rows_out=None if is_sink else sum(sample.rows_out for sample in samples),
            rows_per_s=load.rows_per_s if load.workers else None,
            busy=load.busy if load.workers else None,
            blocked=None if is_sink else max(waits, default=None),
            watermark=format_time(watermark) if has_time else None,
            lag_s=now - watermark / 1e6 if has_time else None,
        )


def _load_on(worker: str, key: str, first: Reading, last: Reading) -> Load:
    before, after, seconds = first.of(key), last.of(key), last.clock_s - first.clock_s

    def share(before_s: float, after_s: float) -> float:
        return min(1.0, max(0.0, (after_s - before_s) / seconds))

    return Load(
        worker,
        (after.rows_in - before.rows_in) / seconds,
        share(before.busy_s, after.busy_s),
        share(before.blocked_s, after.blocked_s),
        share(before.reading_s, after.reading_s),
        {
            name: share(before.functions_s.get(name, 0.0), total_s)
            for name, total_s in after.functions_s.items()
        },
        share(before.paused_s, after.paused_s),
        after.rows_in,
    )


def _worker_row(name: str, state: str, reading: Reading) -> WorkerRow:
    read, written = reading.counts.get("read", 0), reading.counts.get("written", 0)
    return WorkerRow(name, state, (Figure("read", read, "rows"), Figure("wrote", written, "rows")))


def _notes(job: JobStatistics) -> Iterator[str]:
    if job.restarts:
        subject = "1 worker was" if job.restarts == 1 else f"{job.restarts:,} workers were"
        yield f"{subject} replaced, so the counts include replayed rows"


def _steps_of(plan: Plan) -> Iterator[_Step]:
    """Each step after its inputs. A stage without an operator is shown as its sink."""
    senders: dict[str, str] = {}
    for source in plan.sources:
        key = step_key("source", source.name)
        senders |= {branch.name: key for branch in source.outputs}
        name = source.label or f"{source.source.kind} source"
        yield _Step(key, _printable(name), _details(_target(source.source), source.outputs))
    for stage in plan.stages:
        inputs = tuple(senders[link.name] for link in stage.inputs)
        if stage.operator is not None:
            key = step_key("stage", stage.name)
            senders |= dict.fromkeys(stage.output_links, key)
            name = stage.operator.name or stage.description.removeprefix("the ")
            details = _details(_operator_details(stage), stage.outputs)
            yield _Step(key, _printable(name), details, inputs, is_keyed=True)
            inputs = (key,)
        purpose = "dead letters to " if stage.has_dead_letters else ""
        for prefix, branches in ((purpose, stage.outputs), ("late rows to ", stage.late.values())):
            for branch in branches:
                if branch.sink is not None:
                    name = _printable(branch.label or f"{prefix}{branch.sink.kind} sink")
                    details = _details(_target(branch.sink), ())
                    yield _Step(step_key("sink", branch.name), name, details, inputs)


def _target(connector: object) -> str:
    return target_of(connector) or _function_of(connector)


def _function_of(owner: object) -> str:
    name = user_name(getattr(owner, "function", None))
    return name and f"function {name}"


def _operator_details(stage: Stage) -> str:
    window = stage.operator.window if isinstance(stage.operator, Fold) else None
    parts = [_function_of(stage.reduction)]
    if isinstance(window, Window):
        parts.append(f"windows of {window.length_us / 1e6:,.10g} s")
    elif isinstance(window, Session):
        parts.append("sessions")
    return ", ".join(filter(None, parts))


def _details(own: str, outputs: Sequence[Branch]) -> str:
    """``own``, and the user's functions that the step applies to its output."""
    names = (user_name(function) for branch in outputs for function in branch.functions)
    functions = ", ".join(dict.fromkeys(filter(None, names)))
    parts = (own[:TEXT_LENGTH_MAX], functions and f"then {functions}")
    return _printable(", ".join(filter(None, parts)))


def _printable(text: str) -> str:
    """Escape the surrogates of non-UTF-8 file names, which JSON cannot hold."""
    return text.encode(errors="backslashreplace").decode()
