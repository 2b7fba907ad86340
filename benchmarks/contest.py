"""Contests, whose contestants run alternately (A B C A B C ...), and their outcomes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from benchmarks.process import ChildError, PeerMissing
from benchmarks.stats import Verdict, compare_samples

T = TypeVar("T")

Notes = dict[str, float]
"""Further numbers of a trial, by name, such as the seconds without process start."""


@dataclass(frozen=True, slots=True)
class Sample:
    """What one trial measured, in the contest's unit."""

    value: float
    notes: Notes = field(default_factory=dict)


Trial = Callable[[], Sample]


@dataclass(frozen=True, slots=True)
class Contestant:
    """One system under test: ``start`` sets it up, and each call of the result is one trial."""

    name: str
    start: Callable[[], AbstractContextManager[Trial]]
    ours: bool = False

    @classmethod
    def from_trial(cls, name: str, trial: Trial, *, ours: bool = False) -> Contestant:
        """A contestant without set-up: every trial starts from scratch."""
        return cls(name, lambda: nullcontext(trial), ours)


@dataclass(frozen=True, slots=True)
class Measure:
    """An additional metric from a trial's notes, compared like the main value."""

    note: str
    higher_is_better: bool = False
    count: bool = False
    """The metric may be 0, so 1 is added to both sides: 0 against 0 is a ratio of 1."""
    target: float | None = None
    """How many times better the median pair has to be."""


@dataclass(frozen=True, slots=True)
class Contest:
    """What is compared. The contestants of a group alternate; the groups run one by one."""

    title: str
    unit: str
    higher_is_better: bool
    groups: Sequence[Sequence[Contestant]]
    targets: Mapping[tuple[str, str], float] = field(default_factory=dict)
    """By (our name, their name): how many times better the median pair has to be."""
    measures: Sequence[Measure] = ()
    ceilings: Mapping[str | None, float] = field(default_factory=dict)
    """By note (``None``: the value): the highest median that a contestant of ours may have."""
    remark: str = ""
    repeats: int | None = None
    """Trials per contestant; overrides the command line."""
    warm_ups: int = 1


@dataclass(frozen=True, slots=True)
class Comparison:
    """One of ours against one peer, pair by pair."""

    ours: str
    theirs: str
    verdict: Verdict
    measure: str | None = None
    """The note that is compared; ``None``: the value."""


@dataclass(slots=True)
class Outcome:
    """The results of a contest, and the reason for each skipped or failed contestant."""

    contest: Contest
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    comparisons: list[Comparison] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)

    @property
    def notes(self) -> list[str]:
        """The names of the notes of all samples."""
        return sorted(
            {note for taken in self.samples.values() for it in taken for note in it.notes}
        )


def run_contest(contest: Contest, repeats: int) -> Outcome:
    """Run the warm-ups and then ``repeats`` trials of each contestant, alternately.

    A missing contestant is skipped and a failing one is dropped; both are logged, and the others
    continue.
    """
    log(f"== {contest.title}")
    outcome = Outcome(contest)
    for group in contest.groups:
        left = [contestant for contestant in group if contestant.name not in outcome.skipped]
        _run_group(outcome, left, contest.repeats or repeats)
    return outcome


def _run_group(outcome: Outcome, group: Sequence[Contestant], repeats: int) -> None:
    contest = outcome.contest
    measured: dict[str, list[Sample]] = {}
    with ExitStack() as stack:
        trials: dict[str, Trial] = {}
        for contestant in group:
            trial = _attempt(
                outcome, contestant.name, partial(stack.enter_context, contestant.start())
            )
            if trial is not None:
                trials[contestant.name] = trial
        for turn in range(-contest.warm_ups, repeats):
            for name in list(trials):
                sample = _attempt(outcome, name, trials[name])
                if sample is None:
                    del trials[name]
                    continue
                what = "warm-up " if turn < 0 else ""
                log(f"   {name}: {what}{sample.value:,.4g} {contest.unit}")
                if turn >= 0:
                    measured.setdefault(name, []).append(sample)
    complete = {name: samples for name, samples in measured.items() if len(samples) == repeats}
    for name, samples in complete.items():
        outcome.samples.setdefault(name, []).extend(samples)
    outcome.comparisons.extend(_compare(contest, group, complete))


def _attempt(outcome: Outcome, name: str, action: Callable[[], T]) -> T | None:
    try:
        return action()
    except PeerMissing as missing:
        outcome.skipped[name] = str(missing)
        log(f"!! SKIPPED {name}: {missing}")
    except ChildError as error:
        outcome.failed[name] = str(error)
        log(f"!! FAILED {name}: {error}")
    return None


def _compare(
    contest: Contest, group: Sequence[Contestant], measured: Mapping[str, list[Sample]]
) -> list[Comparison]:
    ran = [contestant for contestant in group if contestant.name in measured]
    return [
        comparison
        for ours in ran
        if ours.ours
        for theirs in ran
        if not theirs.ours
        for comparison in _compare_pair(contest, ours.name, theirs.name, measured)
    ]


def _compare_pair(
    contest: Contest, ours: str, theirs: str, measured: Mapping[str, list[Sample]]
) -> Iterator[Comparison]:
    verdict = compare_samples(
        [sample.value for sample in measured[ours]],
        [sample.value for sample in measured[theirs]],
        higher_is_better=contest.higher_is_better,
        target=contest.targets.get((ours, theirs)),
    )
    yield Comparison(ours, theirs, verdict)
    for measure in contest.measures:
        verdict = compare_samples(
            [sample.notes[measure.note] + measure.count for sample in measured[ours]],
            [sample.notes[measure.note] + measure.count for sample in measured[theirs]],
            higher_is_better=measure.higher_is_better,
            target=measure.target,
        )
        yield Comparison(ours, theirs, verdict, measure.note)


def log(line: str) -> None:
    """Print a progress line to standard error."""
    print(line, file=sys.stderr, flush=True)
