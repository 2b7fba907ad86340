"""The model of a keyed table: a dictionary that takes the changes of the input's files in order.

A checkpoint has whole files, so a reader sees the dictionary between two files. After a successful
run, the table has the last change of each key. A lost or restored store repeats files.
"""

from typing import NamedTuple

from tests.histories.readers import describe
from tests.histories.steps import Violation


class State(NamedTuple):
    table: frozenset
    """Pairs of a key and an amount."""
    files: int
    """How many files the store counts as applied."""


def after(table, changes):
    rows = dict(table)
    for key, amount, is_deleted in changes:
        rows[key] = amount
        if is_deleted:
            del rows[key]
    return frozenset(rows.items())


class KeyedModel:
    def __init__(self):
        self.files = []
        """For each file, its changes: a key, an amount, and whether the key is deleted."""
        self.states = {State(frozenset(), 0)}
        """All that agree with what readers have seen."""
        self.may_refuse = False
        self.oldest_version = 0
        """The table has no row of earlier code once a run has succeeded."""
        self._files_at_start = {}
        self._required = None
        self._is_rebuilding = False

    def store_is_replaced(self, positions):
        self.states = {State(state.table, files) for state in self.states for files in positions}
        self.may_refuse, self._is_rebuilding = True, positions == {0}

    def output_is_replaced(self, tables):
        self.states = {State(table, state.files) for state in self.states for table in tables}
        self.may_refuse = True

    def start(self, run):
        self._files_at_start[run] = len(self.files)
        if self._is_rebuilding:
            self.oldest_version, self._is_rebuilding = run.job.version, False

    def end(self, run):
        files = self._files_at_start.pop(run)
        is_refused = run.outcome == "refused" and self.may_refuse and not run.job.allow_duplicates
        if run.outcome == "succeeded":
            self._required, self.may_refuse = files, False
        elif run.is_undisturbed and not is_refused:
            raise Violation("liveness", f"{run.name} was undisturbed: {run.messages}")

    def check(self, readings):
        (reading,) = readings
        if reading.rows is None:
            raise Violation("readable", reading)
        table = frozenset((row.id, row.amount) for row in reading.rows)
        if len(dict(table)) < len(reading.rows):
            raise Violation("once", f"{reading}, which repeats a key")
        self.states = {state for state in self._reachable() if state.table == table}
        if not self.states:
            raise Violation("rows", f"{reading}, which no checkpoint has")
        required, self._required = self._required, None
        if required is None:
            return
        if table not in self._tables_from_the_start()[required:]:
            raise Violation("loss", f"{reading}, without the last change of each key")
        if stale := [row for row in reading.rows if row.version < self.oldest_version]:
            raise Violation("values", f"{reading}, with {describe(stale)} from before the rebuild")

    def _reachable(self):
        for table, files in self.states:
            yield (state := State(table, files))
            for changes in self.files[files:]:
                yield (state := State(after(state.table, changes), state.files + 1))

    def _tables_from_the_start(self):
        tables = [frozenset()]
        for changes in self.files:
            tables.append(after(tables[-1], changes))
        return tables
