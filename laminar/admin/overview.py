"""Overview: what the dashboard and ``laminar top`` show of a node or of a run. Pure.

Snapshots hold cumulative totals. An :class:`Activity` summarizes one snapshot; a :class:`Recorder`
compares it with earlier ones to derive rates, backpressure and findings.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, Literal, TypeAlias

from laminar.errors import NAMED_MAX

Unit: TypeAlias = Literal["rows", "bytes"]

RECENT_S: Final = 5.0
"""The window over which current rates and wait fractions are computed."""

HISTORY_MAX: Final = 120
"""Maximum points in the history; beyond that, every other point is dropped."""

WORKERS_MAX: Final = 64
WAITS_MAX: Final = 128
BARS_MAX: Final = 128

WAIT_SHARE_MIN: Final = 0.02
WAIT_NOTABLE: Final = 0.2
"""Fraction of time spent waiting that is reported as backpressure."""

SKEW_NOTABLE: Final = 2.0
"""A partition of this multiple of the average size is reported as skewed."""

SKEW_ROWS_MIN: Final = 100
"""Minimum average rows per partition for a skew report; below it, skew is noise."""


@dataclass(frozen=True, slots=True)
class Figure:
    """A named quantity."""

    name: str
    value: int
    unit: Unit


@dataclass(frozen=True, slots=True)
class WorkerRow:
    """A worker of a run, or a node."""

    name: str
    state: str
    figures: tuple[Figure, ...] = ()
    """The same set of figures for every worker."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Backpressure: ``who`` has rows for ``whom``, whose window is full."""

    who: str
    whom: str
    share: float
    """The fraction of time spent waiting, 0 to 1."""


@dataclass(frozen=True, slots=True)
class TaskBar:
    """One attempt of a task."""

    name: str
    start_s: float
    end_s: float
    """The current time while it runs."""
    state: str
    is_retry: bool
    stage: int = 0
    count: int = 1
    """The number of similar attempts that it stands for."""
    is_lost: bool = False


@dataclass(frozen=True, slots=True)
class StageView:
    """A stage of a batch job. The fields are those of the summary's ``StageProgress``."""

    number: int
    description: str
    inputs: tuple[int, ...]
    is_finished: bool
    seconds: float
    rows: int
    size_bytes: int
    spilled_bytes: int
    tasks: int
    tasks_finished: int
    retries: int
    median_s: float
    largest_s: float
    largest_task: str
    phases: Mapping[str, float]
    """The seconds of its tasks in reading, fetching, computing and writing."""
    skipped: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StepView:
    """A source, stateful step or sink of a streaming job. What is not measured is None."""

    number: int
    name: str
    details: str
    inputs: tuple[int, ...]
    rows_in: int
    rows_out: int | None
    rows_per_s: float | None
    busy: float | None
    blocked: float | None
    """``busy`` and ``blocked`` are the highest fraction of any worker's time."""
    watermark: str | None
    lag_s: float | None


@dataclass(frozen=True, slots=True)
class CheckpointView:
    """A committed checkpoint of a streaming job."""

    id: int
    age_s: float
    duration_s: float
    size_bytes: int


@dataclass(frozen=True, slots=True)
class TaskLane:
    """The attempts of one worker. Those in a row do not overlap."""

    worker: str
    rows: tuple[tuple[TaskBar, ...], ...]


@dataclass(frozen=True, slots=True)
class Headline:
    """The overall state and progress."""

    title: str
    state: str
    seconds: float
    """Elapsed time."""
    read: float | None = None
    """The fraction of the input read, 0 to 1; None if its size is unbounded or unknown."""
    written: float | None = None
    left_s: float | None = None
    """Estimated seconds until it is done."""
    ended: bool = False
    """Whether this is the final update."""
    is_job: bool = False
    """A job, whose page omits the panels without data."""
    subtitle: str = ""
    planning_s: float = 0.0
    """The time before :attr:`seconds` began."""


@dataclass(frozen=True, slots=True)
class Activity:
    """The summary of one snapshot."""

    headline: Headline
    totals: tuple[Figure, ...]
    workers: tuple[WorkerRow, ...]
    waited_s: Mapping[tuple[str, str], float] = field(default_factory=dict)
    """Cumulative wait time, by sender and receiver."""
    waits: tuple[Wait, ...] = ()
    """Current waits for which there is no cumulative counter."""
    partition_rows: Sequence[int] = ()
    notes: tuple[str, ...] = ()
    """Notable events, one line each."""
    attempts: Mapping[str, Sequence[TaskBar]] = field(default_factory=dict)
    """By worker, in the order of their start."""
    graph: tuple[StageView, ...] = ()
    limit: str = ""
    """One sentence on what limits a job."""
    error: str = ""
    steps: tuple[StepView, ...] = ()
    checkpoints: tuple[CheckpointView, ...] = ()


@dataclass(frozen=True, slots=True)
class Series:
    """A total and its rate over time."""

    total: Figure
    rate: float
    """The current rate per second; once the run has ended, the average."""
    rates: tuple[float, ...]
    """The rate per second between each two consecutive :attr:`Overview.times`."""


@dataclass(frozen=True, slots=True)
class Partitions:
    """The distribution of rows over partitions."""

    count: int
    rows: int
    largest: int
    """The index of the largest partition."""
    largest_rows: int
    bars: tuple[int, ...]
    """Rows per partition; with very many partitions, the maximum of each group of neighbours."""


@dataclass(frozen=True, slots=True)
class Overview:
    """Everything that the dashboard displays."""

    headline: Headline
    findings: tuple[str, ...]
    """Notable events, bottlenecks and skew."""
    times: tuple[float, ...]
    """Seconds since the beginning."""
    series: tuple[Series, ...]
    workers: tuple[WorkerRow, ...]
    workers_hidden: int
    """The number of workers omitted; those that others wait for most are kept."""
    waits: tuple[Wait, ...]
    """Longest first."""
    partitions: Partitions | None
    tasks: tuple[TaskLane, ...] = ()
    """One for each of ``workers``, in a job that has tasks."""
    graph: tuple[StageView, ...] = ()
    limit: str = ""
    """One sentence on what limits a job."""
    error: str = ""
    steps: tuple[StepView, ...] = ()
    checkpoints: tuple[CheckpointView, ...] = ()


class Recorder:
    """Builds overviews, and keeps the history that they need."""

    def __init__(self) -> None:
        self._first: Activity | None = None
        self._recent: deque[Activity] = deque()
        self._history: list[tuple[float, Mapping[str, int]]] = []
        self._step_s = 1.0

    def add(self, activity: Activity) -> Overview:
        """Record ``activity``, the newest sample, and return its overview."""
        now = activity.headline.seconds
        while len(self._recent) > 1 and self._recent[1].headline.seconds <= now - RECENT_S:
            self._recent.popleft()
        self._recent.append(activity)
        self._first = self._first or activity
        if activity.headline.ended:  # report averages over the whole run
            self._recent = deque([self._first, activity])
        self._remember(now, {total.name: total.value for total in activity.totals})
        waits = self._waits(activity)
        partitions = _partitions(activity.partition_rows)
        workers = _most_notable(activity.workers, waits)
        return Overview(
            headline=activity.headline,
            findings=(*activity.notes, *_delays(waits, activity.workers), *_skew(partitions)),
            times=tuple(time for time, _ in self._history),
            series=tuple(self._series(total) for total in activity.totals),
            workers=workers,
            workers_hidden=len(activity.workers) - len(workers),
            waits=waits[:WAITS_MAX],
            partitions=partitions,
            graph=activity.graph,
            limit=activity.limit,
            error=activity.error,
            steps=activity.steps,
            checkpoints=activity.checkpoints,
            tasks=tuple(
                _lane(worker.name, activity.attempts.get(worker.name, ()))
                for worker in (workers if activity.attempts else ())
            ),
        )

    def _remember(self, now: float, totals: Mapping[str, int]) -> None:
        if self._history and now < self._history[-1][0] + self._step_s:
            return
        self._history.append((now, totals))
        if len(self._history) > HISTORY_MAX:
            self._history = self._history[::2]
            self._step_s *= 2

    def _series(self, total: Figure) -> Series:
        name = total.name
        before = {figure.name: figure.value for figure in self._recent[0].totals}
        rates = tuple(
            _rate(after.get(name, 0) - before.get(name, 0), end - start)
            for (start, before), (end, after) in pairwise(self._history)
        )
        return Series(total, _rate(total.value - before.get(name, 0), self._elapsed_s), rates)

    @property
    def _elapsed_s(self) -> float:
        return self._recent[-1].headline.seconds - self._recent[0].headline.seconds

    def _waits(self, activity: Activity) -> tuple[Wait, ...]:
        before = self._recent[0].waited_s
        shares = {
            pair: min(1.0, _rate(waited_s - before.get(pair, 0.0), self._elapsed_s))
            for pair, waited_s in activity.waited_s.items()
        }
        found = [*activity.waits, *(Wait(*pair, share) for pair, share in shares.items())]
        notable = [wait for wait in found if wait.share >= WAIT_SHARE_MIN]
        return tuple(sorted(notable, key=lambda wait: -wait.share))


def _rate(growth: float, seconds: float) -> float:
    """The rate per second; 0 if the counter was reset."""
    return max(0.0, growth / seconds) if seconds > 0 else 0.0


def _most_notable(workers: Sequence[WorkerRow], waits: Sequence[Wait]) -> tuple[WorkerRow, ...]:
    if len(workers) <= WORKERS_MAX:
        return tuple(workers)
    held_up = _sums(waits)
    chosen = sorted(workers, key=lambda worker: -held_up[worker.name])[:WORKERS_MAX]
    names = {worker.name for worker in chosen}
    return tuple(worker for worker in workers if worker.name in names)


def _lane(worker: str, attempts: Sequence[TaskBar]) -> TaskLane:
    rows: list[list[TaskBar]] = []
    for attempt in attempts:
        if row := next((row for row in rows if row[-1].end_s <= attempt.start_s), None):
            row.append(attempt)
        else:
            rows.append([attempt])
    return TaskLane(worker, tuple(map(tuple, rows)))


def _sums(waits: Sequence[Wait]) -> Counter[str]:
    """For each worker, the summed fractions of time that others wait for it."""
    sums: Counter[str] = Counter()
    for wait in waits:
        sums[wait.whom] += wait.share  # type: ignore[assignment] # a Counter adds up floats, too
    return sums


def _partitions(rows: Sequence[int]) -> Partitions | None:
    if not any(rows):
        return None
    count = len(rows)
    bars = min(count, BARS_MAX)
    edges = [bar * count // bars for bar in range(bars + 1)]
    largest = max(range(count), key=rows.__getitem__)
    return Partitions(
        count=count,
        rows=sum(rows),
        largest=largest,
        largest_rows=rows[largest],
        bars=tuple(max(rows[a:b]) for a, b in pairwise(edges)),
    )


def _delays(waits: Sequence[Wait], workers: Sequence[WorkerRow]) -> Iterator[str]:
    """Report the bottleneck: the worker at the end of the wait chain."""
    held_up = _sums(waits)
    waiting = {wait.who: wait.share for wait in reversed(waits)}
    notable = [wait for wait in waits if wait.share >= WAIT_NOTABLE]
    if not notable:
        return
    slowest = max(
        (wait.whom for wait in notable), key=lambda peer: held_up[peer] - waiting.get(peer, 0)
    )
    longest = next(wait.share for wait in notable if wait.whom == slowest)
    if waiting.get(slowest, 0) >= longest / 2:
        yield "backpressure on all workers: rows arrive faster than they are consumed"
        return
    who = [wait.who for wait in notable if wait.whom == slowest]
    more = f" and {len(who) - NAMED_MAX} more" if len(who) > NAMED_MAX else ""
    state = next((worker.state for worker in workers if worker.name == slowest), "unknown")
    yield (
        f"{slowest} ({state}) is the bottleneck: {', '.join(who[:NAMED_MAX])}{more} "
        f"{'wait' if len(who) > 1 else 'waits'} for it {longest:.0%} of the time"
    )


def _skew(partitions: Partitions | None) -> Iterator[str]:
    if partitions is None:
        return
    times = partitions.largest_rows * partitions.count / partitions.rows
    if times >= SKEW_NOTABLE and partitions.rows >= SKEW_ROWS_MIN * partitions.count:
        share = partitions.largest_rows / partitions.rows
        yield (
            f"partition {partitions.largest} has {share:.0%} of all rows, {times:.1f} times the "
            "average: the keys are skewed"
        )
