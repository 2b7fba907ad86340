"""Plans how the inputs of ``map_partitions`` are read: which columns, and with which types."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import pyarrow as pa

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.input_schema import ExistingOutput
from laminar.batch.planner.inputs import input_files, naming_input, output_texts
from laminar.batch.planner.planning import InputPlanner
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import Query
from laminar.compute.key_types import keys_beside_text
from laminar.compute.plan import with_select
from laminar.errors import ConfigError
from laminar.io.read.dirty_columns import TextUses, smaller_sets
from laminar.io.read.plan import Plan
from laminar.io.schema import physical_schema, selected, unpack_schema


class InputPlans:
    """The files and the plan of each input, by name. Raises what a batch job's planner raises."""

    def __init__(self, spec: JobSpec, cache: InputCache, *, cautious: bool) -> None:
        self.specs = spec.input_specs
        self.plans: dict[str, Plan] = {}
        self.needed: dict[str, tuple[str, ...]] = {}
        """The columns to read, for each input that has others too."""
        self._spec, self._cache, self._cautious = spec, cache, cautious
        self._output_texts = output_texts(spec)
        self._listings = input_files(spec, self.specs)
        self.files = {name: listing.files for name, listing in self._listings.items()}
        self._filtered = [name for name in self.specs if self.specs[name].reading.where is not None]
        """The inputs in which a skipped file may make a column text."""
        self._text_keys: dict[str, frozenset[str]] = {}
        self._query_uses = TextUses()
        self._plan(self.specs)

    def schemas(self) -> dict[str, pa.Schema]:
        """The columns that are read, as they are stored."""
        return {
            name: physical_schema(
                selected(unpack_schema(plan.layout.schema), self.specs[name].reading.select), ()
            )
            for name, plan in self.plans.items()
        }

    def fit_keys(self, keys: Mapping[str, Sequence[str]]) -> None:
        """Let skipped files make a key text if that of another input is text."""
        before = self.schemas()
        self._text_keys = keys_beside_text(before, keys)
        affected = [name for name in self._filtered if name in self._text_keys]
        try:
            self._plan(affected)
            after = self.schemas()
        except ConfigError:  # a filter computes with the key; if it must be text, this recurs below
            after = None
        if after is None or keys_beside_text({name: after[name] for name in keys}, keys):
            # A key remains a number, so a broadcast column of its name means something else.
            self._text_keys = keys_beside_text({name: before[name] for name in keys}, keys)
            self._plan(affected)

    def fit_query(self, query: Query) -> None:
        """Let skipped files make text what ``query`` uses so, and read only its columns."""
        from laminar.compute import query_plan  # DuckDB is slow to import

        before = self.schemas()
        uses = query_plan.text_uses(query, before, self._filtered)
        if uses.names:
            candidates = uses.names
            if self._plan_with(uses):  # then only the dirty ones have changed
                candidates = _changed_columns(before, self.schemas())
            for subset in (candidates, *smaller_sets(candidates)):
                is_planned = self._plan_with(uses & subset)
                if is_planned and query_plan.is_valid(query, self._spec, self.schemas()):
                    break
        self.needed = query_plan.needed_columns(query, self._spec, self.schemas())
        for name, columns in self.needed.items():
            self.specs[name] = with_select(self.specs[name], columns)
        self._plan(self.needed)

    def _plan_with(self, uses: TextUses) -> bool:
        """Returns whether the filters of the inputs are valid with these text columns."""
        self._query_uses = uses
        try:
            self._plan(self._filtered)
        except ConfigError:
            if not uses.names:
                raise
            return False
        return True

    def _plan(self, names: Iterable[str]) -> None:
        for name in names:
            spec, texts = self.specs[name], self._output_texts
            request = PlanRequest(spec, self._cautious)
            planner = InputPlanner(request, self._listings[name], ExistingOutput(texts=texts))
            planner.text_uses = TextUses(self._text_keys.get(name, frozenset())) | self._query_uses
            key = (f"{name}, selected" if name in self.needed else name, texts, planner.text_uses)
            with naming_input(name):
                self.plans[name] = self._cache.get(
                    key, spec, self.files[name], self._cautious, planner.plan
                )


def _changed_columns(
    before: Mapping[str, pa.Schema], after: Mapping[str, pa.Schema]
) -> frozenset[str]:
    """The names, in lower case, of the columns that have a new type."""
    old = {(name, field.name): field.type for name in before for field in before[name]}
    return frozenset(
        field.name.lower()
        for name in after
        for field in after[name]
        if old.get((name, field.name)) != field.type
    )
