"""Overview: what the dashboard and ``laminar top`` show of a node or of a run. Pure.

Snapshots have totals. An :class:`Activity` is what one of them says; a :class:`Recorder` compares
it with those before it, and answers how fast, who waits for whom, and what is wrong.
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
"""Rates of now, and shares of the time, are of the last seconds."""

HISTORY_MAX: Final = 120
"""So many points are kept of the whole time; when there are more, every other one goes."""

WORKERS_MAX: Final = 64
WAITS_MAX: Final = 128
BARS_MAX: Final = 128

WAIT_SHOWN: Final = 0.02
WAIT_NOTABLE: Final = 0.2
"""Who waits for so much of the time is held up."""

SKEW_NOTABLE: Final = 2.0
"""A partition of so many times the average is named,"""

SKEW_ROWS_MIN: Final = 100
"""unless that is fewer rows: then it is chance."""


@dataclass(frozen=True, slots=True)
class Figure:
    """A number that has a name."""

    name: str
    value: int
    unit: Unit


@dataclass(frozen=True, slots=True)
class Worker:
    """A worker of a run, or a node."""

    name: str
    state: str
    figures: tuple[Figure, ...] = ()
    """The same ones for all."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Somebody has rows for somebody whose window is full."""

    who: str
    whom: str
    share: float
    """Of the time, 0 to 1."""


@dataclass(frozen=True, slots=True)
class Headline:
    """Is it running, and how long yet."""

    title: str
    state: str
    seconds: float
    """Since it began."""
    read: float | None = None
    """How much of the input is read, 0 to 1; None where there is no end to it, or it is unknown."""
    written: float | None = None
    left_s: float | None = None
    """Estimated seconds until it is done."""
    ended: bool = False
    """Nothing more will be told."""


@dataclass(frozen=True, slots=True)
class Activity:
    """What a snapshot says."""

    headline: Headline
    totals: tuple[Figure, ...]
    workers: tuple[Worker, ...]
    waited_s: Mapping[tuple[str, str], float] = field(default_factory=dict)
    """For how long, in sum, who has waited for whom."""
    waits: tuple[Wait, ...] = ()
    """Where that is not counted, but can be seen now."""
    partition_rows: Sequence[int] = ()
    notes: tuple[str, ...] = ()
    """What has happened, a line each."""


@dataclass(frozen=True, slots=True)
class Series:
    """A total, and how it came about."""

    total: Figure
    rate: float
    """A second, now; of what has ended, on average."""
    rates: tuple[float, ...]
    """A second, over the whole time: between each two of :attr:`Overview.times`."""


@dataclass(frozen=True, slots=True)
class Partitions:
    """How even the partitions are."""

    count: int
    rows: int
    largest: int
    """The number of the largest one."""
    largest_rows: int
    bars: tuple[int, ...]
    """Rows of each partition; where there are very many, of the largest one among neighbours."""


@dataclass(frozen=True, slots=True)
class Overview:
    """All that is shown."""

    headline: Headline
    findings: tuple[str, ...]
    """Who is slow, and why; and what has happened."""
    times: tuple[float, ...]
    """Seconds since the beginning."""
    series: tuple[Series, ...]
    workers: tuple[Worker, ...]
    workers_hidden: int
    """There are more than are shown: those that others wait for come first."""
    waits: tuple[Wait, ...]
    """Longest first."""
    partitions: Partitions | None


class Recorder:
    """Makes overviews, and remembers what that takes."""

    def __init__(self) -> None:
        self._first: Activity | None = None
        self._recent: deque[Activity] = deque()
        self._history: list[tuple[float, Mapping[str, int]]] = []
        self._step_s = 1.0

    def add(self, activity: Activity) -> Overview:
        """What there is to say of ``activity``, which comes after all the others."""
        now = activity.headline.seconds
        while len(self._recent) > 1 and self._recent[1].headline.seconds <= now - RECENT_S:
            self._recent.popleft()
        self._recent.append(activity)
        self._first = self._first or activity
        if activity.headline.ended:  # what counts now is how it went all the time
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
        notable = [wait for wait in found if wait.share >= WAIT_SHOWN]
        return tuple(sorted(notable, key=lambda wait: -wait.share))


def _rate(growth: float, seconds: float) -> float:
    """A second. What counts may begin anew, and then nothing is known."""
    return max(0.0, growth / seconds) if seconds > 0 else 0.0


def _most_notable(workers: Sequence[Worker], waits: Sequence[Wait]) -> tuple[Worker, ...]:
    if len(workers) <= WORKERS_MAX:
        return tuple(workers)
    held_up = _sums(waits)
    chosen = sorted(workers, key=lambda worker: -held_up[worker.name])[:WORKERS_MAX]
    names = {worker.name for worker in chosen}
    return tuple(worker for worker in workers if worker.name in names)


def _sums(waits: Sequence[Wait]) -> Counter[str]:
    """For how much of the time others wait for each one."""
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


def _delays(waits: Sequence[Wait], workers: Sequence[Worker]) -> Iterator[str]:
    """Who holds others up: the one at the end of the chain, which does not wait itself."""
    held_up = _sums(waits)
    waiting = {wait.who: wait.share for wait in reversed(waits)}
    notable = [wait for wait in waits if wait.share >= WAIT_NOTABLE]
    if not notable:
        return
    slowest = max((wait.whom for wait in notable), key=lambda it: held_up[it] - waiting.get(it, 0))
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
