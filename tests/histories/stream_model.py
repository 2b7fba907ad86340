"""The model of a scheduled stream's output: how often each row may appear, and with which values.

After a successful run, the output has each row that the input had at the run's start. A published
row stays. A row repeats only if the store has forgotten it, and the user has allowed duplicates.
"""

from collections import Counter

from tests.histories.readers import describe
from tests.histories.steps import Row, Violation

AMOUNT = 2


class StreamModel:
    def __init__(self):
        self.files = {}
        """The ids in each file of the watched folder."""
        self.published = Counter()
        self.hidden = None
        """Which of input, store and output is hidden."""
        self.recorded = set()
        """The ids that the store certainly knows as read."""
        self._required = set()
        self._ids_at_start = {}
        self._jobs = set()
        self._repeats_max = Counter()
        self._store_may_differ = self._may_repeat_unrecorded = False

    @property
    def ids(self):
        return set() if self.hidden == "input" else set().union(*self.files.values())

    def store_is_replaced(self, recorded):
        self.recorded = set(recorded)
        self._store_may_differ = self._may_repeat_unrecorded = True

    def output_is_replaced(self, published):
        self.published = published
        self._required = set()
        self._store_may_differ = True

    def start(self, run):
        self._ids_at_start[run] = self.ids
        self._jobs.add(run.job)
        if run.job.allow_duplicates and self._may_repeat_unrecorded:
            self._may_repeat_unrecorded = False
            self._repeats_max.update(self.ids - self.recorded)

    def end(self, run):
        ids = self._ids_at_start.pop(run)
        if run.outcome == "succeeded":
            if self.hidden == "output":
                raise Violation("outcome", f"{run.name} succeeded without its earlier output")
            self._required |= ids
            self.recorded |= ids
            self._store_may_differ = self._may_repeat_unrecorded = False
        elif run.is_undisturbed and not (run.outcome == "refused" and self._may_refuse(run)):
            raise Violation("liveness", f"{run.name} was undisturbed: {run.messages}")

    def _may_refuse(self, run):
        if run.job.has_fractions and "amount" in run.messages:
            return True
        return bool(self.hidden) or (self._store_may_differ and not run.job.allow_duplicates)

    def check(self, readings):
        if self.hidden != "output":
            for reading in readings:
                self._check(reading)

    def _check(self, reading):
        if reading.rows is None:
            raise Violation("readable", reading)
        copies = Counter(row.id for row in reading.rows)
        if missing := self._required - copies.keys():
            raise Violation("loss", f"{reading}, without the ids {sorted(missing)}")
        if wrong := [row for row in reading.rows if not self._is_computed(row)]:
            raise Violation("values", f"{reading}, but no run computed {describe(wrong)}")
        if vanished := self.published - Counter(reading.rows):
            raise Violation("loss", f"{reading}, without the published {describe(vanished)}")
        repeated = [number for number in copies if copies[number] > 1 + self._repeats_max[number]]
        if repeated:
            raise Violation("once", f"{reading}, which repeats the ids {repeated} in silence")
        self.published = Counter(reading.rows)

    def _is_computed(self, row):
        return any(row == Row(row.id, AMOUNT + job.fraction, job.version) for job in self._jobs)
