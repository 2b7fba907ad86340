"""Plans how the inputs of ``map_partitions`` are read: which columns, and with which types."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import pyarrow as pa

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.input_schema import ExistingOutput
from laminar.batch.planner.inputs import input_files, naming_input, output_texts
from laminar.batch.planner.output.replacing import check_replacement
from laminar.batch.planner.planning import InputPlanner, rows_by_file
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import Query
from laminar.compute.plan import EarlierPlan, with_select
from laminar.errors import ColumnTypeError, ConfigError
from laminar.io.dialects.hugging_face import features_of, with_features
from laminar.io.read.doubts import check_sortable
from laminar.io.read.plan import Plan, Rules
from laminar.io.schema import physical_schema, selected, unpack_schema


class InputPlans:
    """The files and the plan of each input, by name. Raises what a batch job's planner raises."""

    def __init__(
        self, spec: JobSpec, cache: InputCache, *, cautious: bool, earlier: EarlierPlan | None
    ) -> None:
        """``earlier`` is the plan of the run that this one resumes."""
        self._division = earlier.division if earlier else ()
        self._is_resumed = earlier is not None
        self._rules = earlier.rules if earlier else Rules.CURRENT
        self._typed_columns = earlier.typed_columns if earlier else {}
        self.specs = spec.input_specs
        self.plans: dict[str, Plan] = {}
        self.needed: dict[str, tuple[str, ...]] = {}
        """The columns to read, for each input that has others too."""
        self._spec, self._cache, self._cautious = spec, cache, cautious
        self._output_texts = output_texts(spec)
        self._listings = input_files(spec, self.specs, rules=self._rules)
        self.files = {name: listing.files for name, listing in self._listings.items()}
        self.keys = {name: given.by for name, given in self.specs.items() if given.by}
        """The key columns of each input that is not broadcast."""
        self._plan(self.specs)
        listed = [(self.specs[name], files) for name, files in self.files.items()]
        check_replacement(spec, listed, rows_by_file)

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

    def fit_query(self, query: Query) -> None:
        """Read only the columns that ``query`` needs."""
        from laminar.compute import query_plan  # DuckDB is slow to import

        self.needed = query_plan.needed_columns(query, self._spec, self.schemas())
        for name, needed in self.needed.items():
            self.specs[name] = with_select(self.specs[name], needed)
        self._plan(self.needed)

    def check_text_uses(self, function: object, schemas: Mapping[str, pa.Schema]) -> None:
        """Refuse a query that would misread text, and a result that is sorted by doubtful text.

        Of a Python function, only the names of the sort keys are known.
        """
        texts = {name: plan.texts for name, plan in self.plans.items()}
        try:
            if not isinstance(function, Query):
                for facts in texts.values():
                    check_sortable(self._spec.sort_columns, facts.doubts)
            elif self._rules.since_0_8:
                from laminar.compute import query_plan

                query_plan.check_text_uses(function, self._spec, schemas, texts)
        except ConfigError as error:
            if any(facts.depends_on_sample(error) for facts in texts.values()):
                raise ColumnTypeError(str(error)) from error  # the job plans again, from all rows
            raise

    def _plan(self, names: Iterable[str]) -> None:
        for name in names:
            spec, texts = self.specs[name], self._output_texts
            request = PlanRequest(
                spec,
                self._cautious,
                division=self._division,
                rules=self._rules,
                is_resumed=self._is_resumed,
                typed_columns=self._typed_columns.get(name, ()),
            )
            planner = InputPlanner(request, self._listings[name], ExistingOutput(texts=texts))
            key = (name, name in self.needed, texts, request.typed_columns, self._division)
            with naming_input(name):
                self.plans[name] = self._cache.get(
                    key, spec, self.files[name], self._cautious, planner.plan
                )
