"""Plans how the inputs of ``map_partitions`` are read: which columns, and with which types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.input_schema import ExistingOutput
from laminar.batch.planner.inputs import input_files, naming_input, output_texts
from laminar.batch.planner.planning import InputPlanner
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import Query
from laminar.compute.plan import EarlierPlan, with_select
from laminar.compute.text_columns import TextColumns
from laminar.errors import ConfigError
from laminar.io.dialects.hugging_face import features_of, with_features
from laminar.io.read.dirty_columns import TextUses
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import Plan
from laminar.io.read.where.text_uses import text_uses_in
from laminar.io.schema import physical_schema, selected, unpack_schema


class _Typing(NamedTuple):
    """See the attributes of :class:`InputPlanner`."""

    dirty_columns: frozenset[str]
    text_columns: Mapping[str, pa.DataType]
    is_fallback: bool

    @property
    def mixed_columns(self) -> frozenset[str]:
        """The columns that have text only in skipped files."""
        return self.dirty_columns.union(self.text_columns)


class InputPlans:
    """The files and the plan of each input, by name. Raises what a batch job's planner raises."""

    def __init__(
        self, spec: JobSpec, cache: InputCache, *, cautious: bool, earlier: EarlierPlan | None
    ) -> None:
        """``earlier`` is the plan of the run that this one resumes."""
        self._division = earlier.division if earlier else ()
        self._is_resumed = earlier is not None
        self.specs = spec.input_specs
        self.plans: dict[str, Plan] = {}
        self.needed: dict[str, tuple[str, ...]] = {}
        """The columns to read, for each input that has others too."""
        self._spec, self._cache, self._cautious = spec, cache, cautious
        self._output_texts = output_texts(spec)
        self._listings = input_files(spec, self.specs)
        self.files = {name: listing.files for name, listing in self._listings.items()}
        self.keys = {name: given.by for name, given in self.specs.items() if given.by}
        """The key columns of each input that is not broadcast."""
        self._typing: dict[str, _Typing] = {}
        self._texts: Mapping[str, frozenset[str]] = dict.fromkeys(self.specs, frozenset())
        """By input, the mixed columns that are text."""
        self._numbers = self._texts
        """By input, those that keep their types, even if a filter uses them as text."""
        self._plan(self.specs)

    def file_names(self) -> Iterator[str]:
        """The names of the files of all inputs."""
        return (file.name for files in self.files.values() for file in files)

    def schemas(self) -> dict[str, pa.Schema]:
        """The columns that are read, as they are stored."""
        schemas = {}
        for name, plan in self.plans.items():
            read = selected(unpack_schema(plan.layout.schema), self.specs[name].reading.select)
            schemas[name] = physical_schema(read, ())
        return schemas

    def for_function(self, name: str, schema: pa.Schema) -> pa.Schema:
        """The schema in which the function gets an input, with its Hugging Face features."""
        stored = unpack_schema(self.plans[name].layout.schema)
        features = features_of(schema.with_metadata(stored.metadata or {}))
        return with_features(schema, features)

    def fit_function(self) -> None:
        """Let skipped files make a column text if its counterpart in another input is text."""
        dirty = {name: typing.dirty_columns for name, typing in self._typing.items()}
        if any(dirty.values()):
            columns = TextColumns(self.schemas(), dirty, self.keys)
            self._choose_texts(columns, columns.for_function(), "", lambda _: True)

    def fit_query(self, query: Query) -> None:
        """Let skipped files make text what ``query`` uses so, and read only its columns."""
        from laminar.compute import query_plan  # DuckDB is slow to import

        self._fit_texts(query)
        mixed_before = {name: typing.mixed_columns for name, typing in self._typing.items()}
        self.needed = query_plan.needed_columns(query, self._spec, self.schemas())
        for name, needed in self.needed.items():
            self.specs[name] = with_select(self.specs[name], needed)
        self._plan(self.needed)
        # A skipped file that contradicted the others in an unused column was ignored until now.
        if any(self._typing[name].mixed_columns - mixed_before[name] for name in self.needed):
            self._fit_texts(query)

    def _fit_texts(self, query: Query) -> None:
        from laminar.compute import query_plan

        mixed = {name: typing.mixed_columns for name, typing in self._typing.items()}
        if not any(mixed.values()):
            return
        schemas = {
            name: _with_own_types(schema, self._typing[name].text_columns)
            for name, schema in self.schemas().items()
        }
        columns = TextColumns(schemas, mixed, self.keys)
        uses = query_plan.find_text_uses(query, schemas)
        for name, typing in self._typing.items():
            if mixed[name]:
                in_filter = text_uses_in(self.specs[name].reading.where)
                in_filter |= TextUses(operands=frozenset(typing.text_columns))
                uses |= in_filter.renamed(columns.ids(name))
        with query_plan.checking(query, self._spec) as is_valid:
            self._choose_texts(columns, columns.for_query(uses), query.sql, is_valid)

    def _choose_texts(
        self,
        columns: TextColumns,
        preferred: frozenset[str],
        sql: str,
        is_valid: Callable[[Mapping[str, pa.Schema]], bool],
    ) -> None:
        """Plan with the ``preferred`` text columns, as far as the query and the filters allow."""
        affected = [name for name, typing in self._typing.items() if typing.mixed_columns]
        filter_texts = {
            name: self._numbers[name].union(typing.text_columns)
            for name, typing in self._typing.items()
        }

        def plan_with(choice: frozenset[str]) -> None:
            self._texts, numbers = columns.names(choice), columns.other_names(choice)
            self._numbers = {name: numbers[name] & filter_texts[name] for name in numbers}
            self._plan(affected)

        def can_plan(choice: frozenset[str]) -> bool:
            if not is_valid(columns.schemas(choice)):
                return False
            with suppress(ConfigError):  # a filter computes with one of the columns
                plan_with(choice)
                return not any(self._typing[name].is_fallback for name in affected)
            return False

        plan_with(columns.choose(preferred, sql, can_plan))

    def _plan(self, names: Iterable[str]) -> None:
        for name in names:
            spec, texts = self.specs[name], self._output_texts
            request = PlanRequest(
                spec, self._cautious, division=self._division, is_resumed=self._is_resumed
            )
            planner = InputPlanner(request, self._listings[name], ExistingOutput(texts=texts))
            planner.text_uses = TextUses(required=self._texts[name])
            planner.number_columns = self._numbers[name]
            uses = (texts, planner.text_uses, planner.number_columns, self._division)
            key = (f"{name}, selected" if name in self.needed else name, uses)
            with naming_input(name):
                self.plans[name], self._typing[name] = self._cache.get(
                    key, spec, self.files[name], self._cautious, partial(_planned, planner)
                )


def _with_own_types(schema: pa.Schema, kinds: Mapping[str, pa.DataType]) -> pa.Schema:
    return pa.schema(field.with_type(kinds.get(field.name.lower(), field.type)) for field in schema)


def _planned(planner: InputPlanner) -> tuple[tuple[Plan, _Typing], list[FileFacts]]:
    plan, facts = planner.plan()
    typing = _Typing(planner.dirty_columns, planner.text_columns, planner.is_fallback)
    return (plan, typing), facts
