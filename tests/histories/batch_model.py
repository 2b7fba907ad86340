"""The model of a batch job's output: the states that the runs so far can have left.

A run takes effect at one instant of its commit, or not at all. As in a linearizability check, the
model tries each order of the runs that are committing. It keeps the states that agree with the
outcomes of the runs and with what the readers see. If no state remains, the invariant is violated.
"""

from dataclasses import replace
from itertools import groupby, permutations
from typing import NamedTuple

from tests.histories.programs import named_day
from tests.histories.readers import describe
from tests.histories.steps import BatchJob, Row, Violation
from tests.histories.world import SIBLING_ROW, day_of


class Expected(NamedTuple):
    id: int
    amount: float
    versions: tuple[int, ...]
    """Several, if a named run may have reused the work of earlier code."""

    @property
    def version(self):
        """For messages."""
        return "/".join(map(str, self.versions))


class State(NamedTuple):
    rows: tuple[Expected, ...] = ()
    layouts: frozenset = frozenset()
    """The layouts of the runs since the last overwrite."""
    applied: frozenset = frozenset()
    """The undecided runs that have taken effect."""


class Effect(NamedTuple):
    job: BatchJob
    source: tuple[Row, ...] | None
    """The input; None if it is missing."""
    versions: tuple[int, ...]

    @property
    def rows(self):
        of_day = [row for row in self.source if day_of(row) == self.job.day]
        return [Expected(row.id, row.amount, self.versions) for row in of_day]

    @property
    def has_fractions(self):
        return any(row.amount % 1 for row in self.source)

    @property
    def layout(self):
        """What the files of one folder must agree on."""
        return self.job.kind, self.job.partitions, self.has_fractions

    def apply(self, state):
        """The state after this run, or None if the run must fail."""
        job = self.job
        if self.source is None or (job.has_stray_rows and self.rows):
            return None
        if job.mode == "create" and state.rows:
            return None
        if job.mode in ("create", "overwrite"):
            state = state._replace(rows=(), layouts=frozenset())
        replaced_days = set()
        if job.mode == "replace written":
            replaced_days = set(map(day_of, self.rows))
        elif job.mode == "replace named":
            replaced_days = {named_day(job)}
        kept = [row for row in state.rows if day_of(row) not in replaced_days]
        return State(tuple(sorted(kept + self.rows)), state.layouts | {self.layout}, state.applied)


class BatchModel:
    def __init__(self, target):
        self._target = target
        self.states = {State()}
        self.nested_rows = []
        """The rows of other files within the output folder, which no run may remove."""
        self.has_interrupted_commit = False
        self._undecided = {}
        """The effects of live runs, and of interrupted ones whose result is not yet readable."""
        self._unfinished = []
        """The effects of the runs whose work may still exist."""

    def start(self, run, source):
        effect = Effect(run.job, source, (run.job.version,))
        self._undecided[run] = effect
        self._unfinished.append(effect)
        for other, other_effect in self._undecided.items():
            if other.outcome is None and not other.has_begun_commit:
                self._undecided[other] = self._with_reusable_versions(other_effect)

    def _with_reusable_versions(self, effect):
        def identity(of):
            return of.job.resume, of.job.kind, of.job.partitions, of.source

        if not isinstance(effect.job.resume, str):
            return effect
        same = [other for other in self._unfinished if identity(other) == identity(effect)]
        return effect._replace(versions=tuple(sorted({other.job.version for other in same})))

    def end(self, run):
        effect = self._undecided[run]
        if self._finishes_an_overwrite(run, effect):
            effect = self._undecided[run] = effect._replace(job=replace(run.job, mode="overwrite"))
        if run.is_undisturbed and run.outcome != "succeeded":
            may_refuse = any(self._may_refuse(effect, state) for state in self.states)
            if run.outcome == "crashed" or not may_refuse:
                raise Violation("liveness", f"{run.name} was undisturbed: {run.messages}")
        self._try_all_orders()
        if run.outcome == "succeeded":
            self._decide(run, {state for state in self.states if run in state.applied})
            if run.is_undisturbed:
                self.has_interrupted_commit = False
                self._unfinished.clear()
            elif run.has_suffered_fault and "a marker fails globs" in str(run.messages):
                self.has_interrupted_commit = True
        elif run.has_begun_commit and run.has_suffered_fault:
            self.has_interrupted_commit = True
        else:
            self._decide(run, {state for state in self.states if run not in state.applied})

    def _finishes_an_overwrite(self, run, effect):
        """In a bucket, a run that resumes a begun commit inherits its permission to replace."""
        if not (self._target.in_bucket and run.job.mode == "create" and "resumed" in run.messages):
            return False
        overwrite = replace(run.job, mode="overwrite")
        return any(
            other.has_begun_commit
            and (other.job, other_effect.source) == (overwrite, effect.source)
            for other, other_effect in self._undecided.items()
        )

    def _may_refuse(self, effect, state):
        if effect.apply(state) is None or self.nested_rows:
            return True
        if self._target.is_table:
            return effect.has_fractions  # they do not fit a column of integers
        if effect.job.mode == "create":
            return bool(state.layouts) or self.has_interrupted_commit
        return effect.job.mode != "overwrite" and bool(state.layouts - {effect.layout})

    def _decide(self, run, states):
        if not states:
            details = "must have failed" if run.outcome == "succeeded" else "its rows were read"
            raise Violation("outcome", f"{run.name} {run.outcome}, but {details}: {run.messages}")
        self.states = {state._replace(applied=state.applied - {run}) for state in states}
        del self._undecided[run]

    def _try_all_orders(self):
        runs = {
            run for run in self._undecided if run.has_begun_commit or run.outcome == "succeeded"
        }
        unexplored = list(self.states)
        while unexplored:
            state = unexplored.pop()
            for run in runs - state.applied:
                after = self._undecided[run].apply(state._replace(applied=state.applied | {run}))
                if after is not None and after not in self.states:
                    self.states.add(after)
                    unexplored.append(after)

    def check(self, readings):
        self._try_all_orders()
        binding = [reading for reading in readings if not self._is_allowed_failure(reading)]
        for reading in binding:
            if reading.rows is None:
                raise Violation("readable", reading)
            others = self.nested_rows + ([SIBLING_ROW] if reading.is_of_parent else [])
            states = {state for state in self.states if _matches(state, others, reading.rows)}
            if not states:
                expected = {describe([*others, *state.rows]) for state in self.states}
                raise Violation("rows", f"{reading}, expected {' or '.join(sorted(expected))}")
            self.states = states
        if len(binding) == len(readings):
            for run in [run for run in self._undecided if run.outcome]:
                self._decide(run, self.states)

    def _is_allowed_failure(self, reading):
        """Only during a commit, or after an interrupted one, and only in these two ways."""
        is_committing = any(run.has_begun_commit and not run.outcome for run in self._undecided)
        if not (is_committing or self.has_interrupted_commit):
            return False
        if reading.is_absent:  # a folder is replaced by two renames
            return not self._target.in_bucket and not reading.is_of_parent
        may_have_marker = self._target.in_bucket or reading.is_of_parent
        return reading.rows is None and reading.has_marker and may_have_marker

    def snapshot(self):
        return set(self.states), list(self._unfinished)

    def restore(self, snapshot):
        self.states, self._unfinished = set(snapshot[0]), list(snapshot[1])
        self.has_interrupted_commit = False
        self._undecided.clear()


def _matches(state, other_rows, rows):
    others = [Expected(row.id, row.amount, (row.version,)) for row in other_rows]
    expected = sorted([*state.rows, *others])
    if [row[:2] for row in expected] != [row[:2] for row in rows]:
        return False
    groups = groupby(zip(expected, rows, strict=True), lambda pair: pair[0][:2])
    return all(_versions_match(*zip(*pairs, strict=True)) for _, pairs in groups)


def _versions_match(expected, rows):
    """For the copies of one input row."""
    return any(
        all(row.version in copy.versions for copy, row in zip(expected, order, strict=True))
        for order in permutations(rows)
    )
