"""Chooses the files of an input that a query needs, before any other is opened.

A query cannot be planned without the columns of its inputs, so it is first planned with one sample
of each. That plan shows the conditions on every scan, and with them the files to open.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import compress
from typing import Any, Final

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.input_schema import Stored
from laminar.batch.planner.inputs import input_files, naming_input, output_texts
from laminar.batch.planner.planning import Found, InputPlanner
from laminar.batch.planner.request import PlanRequest
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.selection import can_prune, groups_in, known_of
from laminar.io.read.sources import SourceFile
from laminar.query.engine import Engine
from laminar.query.inputs.pruning import possible
from laminar.query.inputs.tables import Table
from laminar.query.job import SqlJob
from laminar.query.plan.demands import Demand

_CLOCK: Final = re.compile(r"\b(now|today|current_\w+|localtime\w*)\b")
_FILTERS: Final = re.compile(r"\b(where|join|having|qualify|intersect)\b")
_LIMITS: Final = re.compile(r"\b(limit|fetch)\b")
_ORDERS: Final = re.compile(r"\border\s+by\b[^()]*?\b(limit|fetch)\b")


def text_of(job: SqlJob) -> str:
    """The statements in lower case. A search in it tells what the query cannot have."""
    return "\n".join([*job.views, job.text]).lower().replace('""', '"')


def uses_clock(job: SqlJob) -> bool:
    """Whether its conditions may differ each time it is planned."""
    return _CLOCK.search(text_of(job)) is not None


class QueryInput:
    """An input, and those of its files that are chosen. If ``cautious``, no sample is trusted."""

    def __init__(
        self,
        job: SqlJob,
        name: str,
        found: Found,
        cache: InputCache,
        stored: Stored,
        *,
        cautious: bool,
    ) -> None:
        self.name = name
        self.files: Sequence[SourceFile] = found.files
        self._job, self._cache, self._cautious, self._texts = job, cache, cautious, stored.texts
        self._spec, self._text = job.spec.input_specs[name], text_of(job)
        request = PlanRequest(self._spec, cautious)
        self._planner = InputPlanner(request, found, stored, keep_footers=True)
        may_limit = len(_LIMITS.findall(self._text)) > len(_ORDERS.findall(self._text))
        may_filter = _FILTERS.search(self._text) and can_prune(self.files)
        is_choosy = not self._planner.opens_all and (may_limit or may_filter)
        self._chosen = set() if is_choosy else {file.name for file in self.files}
        self._table: Table | None = None

    @property
    def is_whole(self) -> bool:
        """Whether all files are chosen."""
        return len(self._chosen) == len(self.files)

    def table(self) -> Table:
        """The chosen files. Raises the errors of a batch job's planner."""
        if self._table is None:
            chosen = [file for file in self.files if file.name in self._chosen]

            def inspected() -> tuple[Table, Sequence[FileFacts]]:
                plan, facts = self._planner.plan(chosen, likely=self._job.text)
                return Table.of(self.name, self._spec, plan, facts), facts

            key = self.name, frozenset(self._texts), self.is_whole or frozenset(self._chosen)
            with naming_input(self.name):
                table = self._cache.get(key, self._spec, self.files, self._cautious, inspected)
            if "input_file_name" in self._text:  # DataFusion would give the path of a link
                table = replace(table, is_plain=False, has_file_column=True)
            self._table = replace(table, time_zone=self._job.session.time_zone)
        return self._table

    def choose_all(self) -> None:
        """Add every file."""
        self._add([file.name for file in self.files])

    def choose(self, engine: Engine, table: Table, demand: Demand) -> bool:
        """Add the files that a scan of ``table`` may need; returns whether any is new."""
        if self.is_whole:
            return False
        columns, folders = demand.columns, table.from_folders
        if groups := groups_in(self.files):
            known = [known_of(group, columns, folders) for group in groups]
            wanted = list(compress(groups, possible(engine, table, demand, known).parts))
            with naming_input(self.name):
                self.files = self._planner.selection.ungrouped(self.files, wanted)
        single = [file for file in self.files if not file.group]
        known = [known_of(file, columns, folders) for file in single]
        kept, is_exact = possible(engine, table, demand, known)
        files: Sequence[Any] = list(compress(single, kept))
        if demand.rows is not None and is_exact and self._spec.reading.where is None:
            with naming_input(self.name):
                files = self._planner.selection.first(files, demand.rows)
        return self._add([file.name for file in files])

    def _add(self, names: Sequence[str]) -> bool:
        if is_new := not self._chosen.issuperset(names):
            self._chosen.update(names)
            self._table = None
        return is_new


def listed_inputs(job: SqlJob) -> dict[str, Found]:
    """An input whose name is not in the query only matters if the output might overwrite it."""
    specs = {
        name: it
        for name, it in job.spec.input_specs.items()
        if job.writes_files or name.lower() in text_of(job)
    }
    return input_files(job.spec, specs, has_conditions=_FILTERS.search(text_of(job)) is not None)


def used_inputs(
    job: SqlJob, listed: dict[str, Found], cache: InputCache, *, cautious: bool
) -> Iterator[QueryInput]:
    """Those whose name occurs in the query."""
    stored = Stored(texts=output_texts(job.spec))
    for name, found in listed.items():
        if name.lower() in text_of(job):
            yield QueryInput(job, name, found, cache, stored, cautious=cautious)
