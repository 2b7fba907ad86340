"""Chooses the files of each input that a query needs, so that the others are never opened.

A query cannot be planned without the columns of its inputs, so it is first planned with one sample
of each input. That plan shows the conditions on every scan, which select the files to open. With
``WHERE day = '2026-01-01'``, for example, only the files of that partition are chosen. If the query
does not fit the columns of a sample, other files stand in for it.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from itertools import compress, islice, product
from typing import Final

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.input_schema import ExistingOutput
from laminar.batch.planner.inputs import input_files, naming_input, output_texts
from laminar.batch.planner.planning import FileListing, InputPlanner
from laminar.batch.planner.request import PlanRequest
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import TextFacts
from laminar.io.read.selection import can_prune, groups_in, known_of
from laminar.io.read.sources import SourceFile
from laminar.query.distribution.demands import Demand
from laminar.query.engine import Engine
from laminar.query.inputs.pruning import Pruning, prune
from laminar.query.inputs.tables import Table
from laminar.query.job import SqlJob

COMBINATIONS_MAX: Final = 32
"""The most attempts to plan a query with other stand-ins."""

# A search in the SQL text can only show what a query lacks: a match may be a name or a literal.
_CLOCK: Final = re.compile(r"\b(now|today|current_\w+|localtime\w*)\b")
_FILTER: Final = re.compile(r"\b(where|join|having|qualify|intersect)\b")
_LIMIT: Final = re.compile(r"\b(limit|fetch)\b")
_ORDERED_LIMIT: Final = re.compile(r"\border\s+by\b[^()]*?\b(limit|fetch)\b")


class QueryInput:
    """An input of a query, with the growing set of files that are chosen for its scans.

    With ``cautious``, nothing is concluded from a sample.
    """

    def __init__(
        self,
        job: SqlJob,
        name: str,
        listing: FileListing,
        cache: InputCache,
        stored: ExistingOutput,
        *,
        cautious: bool,
    ) -> None:
        self.name = name
        self.files: Sequence[SourceFile] = listing.files
        """All listed files. An entry may stand for a group of files that is not listed yet."""
        self._job = job
        self._cache = cache
        self._cautious = cautious
        self._output_texts = stored.texts
        self._spec = job.spec.input_specs[name]
        self._query_text = _searchable_text(job)
        request = PlanRequest(self._spec, cautious)
        self._planner = InputPlanner(request, listing, stored, keep_footers=True)
        self._chosen_names: set[str] = set()
        self._table: Table | None = None
        """The table of the chosen files, until more are chosen."""
        if not self._may_skip_files():
            self.choose_all()

    @property
    def is_whole(self) -> bool:
        """Whether all files are chosen."""
        return len(self._chosen_names) == len(self.files)

    @property
    def has_chosen(self) -> bool:
        """Whether any file is chosen."""
        return bool(self._chosen_names)

    def table(self) -> Table:
        """Return the table of the chosen files. Raises the errors of a batch job's planner."""
        if self._table is not None:
            return self._table
        selection: Hashable = True if self.is_whole else frozenset(self._chosen_names)
        if (stand_in := self._planner.selection.stand_in) and not self.is_whole:
            selection = (selection, stand_in.name)
        key = (self.name, frozenset(self._output_texts), selection)
        with naming_input(self.name):
            table = self._cache.get(key, self._spec, self.files, self._cautious, self._inspect)
        if doubts := self._job.session.doubts.get(self.name):
            table = replace(table, plan=replace(table.plan, texts=TextFacts(doubts)))
        if "input_file_name" in self._query_text:  # DataFusion would give the path of a link
            table = replace(table, is_plain=False, has_file_column=True)
        self._table = replace(
            table, time_zone=self._job.session.time_zone, listed_files=len(self.files)
        )
        return self._table

    def stand_ins(self) -> Iterator[SourceFile | None]:
        """Yield files with different columns or types, or one None if a table declares them."""
        files = self._planner.selection.stand_ins()
        yield next(files, None)
        yield from files

    def use_stand_in(self, file: SourceFile | None) -> None:
        """Take the columns from ``file``, one of :meth:`stand_ins`, until files are chosen."""
        if file is not None:
            self._planner.selection.stand_in = file
            self._table = None

    def choose_all(self) -> None:
        """Choose every file of the input."""
        self._add(self.files)

    def choose(self, engine: Engine, table: Table, demand: Demand) -> bool:
        """Choose the files that a scan of ``table`` may need. Returns whether any is new."""
        if self.is_whole:
            return False
        groups = groups_in(self.files)
        if groups:
            pruning = _prune_files(engine, table, demand, groups)
            needed_groups = list(compress(groups, pruning.may_match))
            with naming_input(self.name):
                self.files = self._planner.selection.ungrouped(self.files, needed_groups)

        single_files = [file for file in self.files if not file.group]
        pruning = _prune_files(engine, table, demand, single_files)
        needed_files: Sequence[SourceFile] = list(compress(single_files, pruning.may_match))
        all_rows_pass = pruning.is_exact and self._spec.reading.where is None
        if demand.rows is not None and all_rows_pass:
            with naming_input(self.name):
                needed_files = self._planner.selection.first(needed_files, demand.rows)
        return self._add(needed_files)

    def _may_skip_files(self) -> bool:
        """Whether the query may have a filter, or a limit without an order, that excludes files."""
        text = self._query_text
        may_stop_early = len(_LIMIT.findall(text)) > len(_ORDERED_LIMIT.findall(text))
        may_prune = _FILTER.search(text) is not None and can_prune(self.files)
        return not self._planner.opens_all and (may_stop_early or may_prune)

    def _inspect(self) -> tuple[Table, Sequence[FileFacts]]:
        """Open the chosen files, and plan how to read them."""
        chosen_files = [file for file in self.files if file.name in self._chosen_names]
        plan, facts = self._planner.plan(chosen_files, likely=self._job.text)
        return Table.of(self.name, self._spec, plan, facts), facts

    def _add(self, files: Sequence[SourceFile]) -> bool:
        """Choose ``files``. Returns whether any is new."""
        names = [file.name for file in files]
        if self._chosen_names.issuperset(names):
            return False
        self._chosen_names.update(names)
        self._table = None
        return True


def list_inputs(job: SqlJob) -> dict[str, FileListing]:
    """List the files of each input that the query names, or that its output might overwrite."""
    text = _searchable_text(job)
    specs = dict(job.spec.input_specs)
    if not job.writes_files:
        specs = {name: spec for name, spec in specs.items() if name.lower() in text}
    return input_files(job.spec, specs, has_conditions=_FILTER.search(text) is not None)


def used_inputs(
    job: SqlJob, listed: dict[str, FileListing], cache: InputCache, *, cautious: bool
) -> Iterator[QueryInput]:
    """Yield the ``listed`` inputs whose names occur in the query."""
    stored = ExistingOutput(texts=output_texts(job.spec))
    text = _searchable_text(job)
    for name, listing in listed.items():
        if name.lower() in text:
            yield QueryInput(job, name, listing, cache, stored, cautious=cautious)


def use_stand_ins(inputs: Sequence[QueryInput]) -> Iterator[None]:
    """Yield for each combination of stand-ins that is put to use, while inputs have no files."""
    waiting = [query_input for query_input in inputs if not query_input.has_chosen]
    sources = [query_input.stand_ins() for query_input in waiting]
    first = [next(files) for files in sources]

    def combinations() -> Iterator[Sequence[SourceFile | None]]:
        yield first  # before any further file is opened
        choices = [[file, *others] for file, others in zip(first, sources, strict=True)]
        yield from islice(product(*choices), 1, COMBINATIONS_MAX)

    for files in combinations() if any(first) else ():
        for query_input, file in zip(waiting, files, strict=True):
            query_input.use_stand_in(file)
        yield
        if any(query_input.has_chosen for query_input in waiting):
            return


def uses_clock(job: SqlJob) -> bool:
    """Whether the query may read the clock, so that its conditions differ with each planning."""
    return _CLOCK.search(_searchable_text(job)) is not None


def _searchable_text(job: SqlJob) -> str:
    """Return the views and the query in lower case, with the quotes in identifiers unescaped."""
    return "\n".join([*job.views, job.text]).lower().replace('""', '"')


def _prune_files(
    engine: Engine, table: Table, demand: Demand, files: Sequence[SourceFile]
) -> Pruning:
    """Prune ``files`` by what is known without opening them."""
    columns = demand.columns
    statistics = [known_of(file, columns, table.from_folders) for file in files]
    return prune(engine, table, demand, statistics)
