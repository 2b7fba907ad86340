"""Runs the statements of one call of ``Context.sql``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.planner.result_layout import result_layout
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import Name
from laminar.batch.request.spec import JobSpec, NamedInput
from laminar.batch.summary import Summary
from laminar.context.catalog import Catalog, Entry, is_mentioned
from laminar.context.runner import Runner
from laminar.context.storage import Storage
from laminar.errors import FunctionError, OutputError, QueryError
from laminar.io.output_options import OutputOptions
from laminar.io.schema import physical_schema
from laminar.io.write.writers import check_writable
from laminar.query import planning
from laminar.query.corrections.binding import syntax
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.statements import Statement, all_of, listing

_DROPPED_KINDS: Final = {
    "Table": ("table", "input"),
    "View": ("view", "materialized view"),
    "MaterializedView": ("materialized view",),
}


class SqlCall:
    """``job`` has the options of the call, and its inputs with those of the context."""

    def __init__(
        self,
        job: SqlJob,
        catalog: Catalog,
        runner: Runner,
        storage: Storage,
        staging: Name | None,
        monitor: Monitor,
    ) -> None:
        self.catalog = catalog
        """With the changes of the statements so far. The context adopts it if the call succeeds."""
        self._job, self._runner, self._storage = job, runner, storage
        self._staging, self._monitor = staging, monitor
        self._inputs = {given.name: given for given in job.spec.named_inputs}

    def apply(self, statement: Statement) -> None:
        """Run ``CREATE`` or ``DROP``."""
        if statement.kind == "Drop":
            self._drop(statement.tree)
            return
        name = syntax.defined_name(statement.tree["name"])
        if not self._may_create(name, statement):
            return
        if statement.stores_rows:
            self._create_table(name, statement)
            return
        if name in self.catalog.entries:
            self._remove([name])
        self.catalog = replace(self.catalog, views=self.catalog.views.adding(name, statement))
        self._check_view(name)

    def run(self, statement: Statement) -> Summary | None:
        """Run the last statement of the call; None if it has no result."""
        if not statement.has_result:
            self.apply(statement)
            return None
        job = self._job_for(self._query_of(statement))
        return self._runner.run_query(job, self._plan(job), self._monitor)

    def explain(self, statement: Statement) -> str:
        """The stages of the query of ``statement``."""
        job = self._job_for(self._query_of(statement))
        with self._blaming_views(job):
            return planning.explain(job, self._runner.cache)

    def schema(self) -> pa.Schema:
        """The columns of the result of the call's query."""
        return physical_schema(self._plan(self._job_for(self._job.text)).schema, ())

    def stored(self, name: str, query: str) -> NamedInput:
        """Have the workers write the rows of ``query`` to files of the context."""

        def write(folder: str) -> Summary:
            job = self._job_for(query)
            spec = replace(job.spec, out=folder, writing=OutputOptions(), overwrite=False)
            plan = self._plan(replace(job, spec=spec, writes_files=False))
            job = replace(job, spec=_in_exact_format(spec, plan.schema), writes_files=True)
            return self._runner.run_query(job, plan, self._monitor)

        return self._storage.table(name, self._staging, write)[0]

    def _query_of(self, statement: Statement) -> str:
        if statement.kind == "ShowTables":
            kinds = dict.fromkeys(self._inputs, "input") | self.catalog.kinds
            return listing(["table_name", "table_type"], sorted(kinds.items()))
        return statement.text if statement.has_result else statement.query

    def _may_create(self, name: str, statement: Statement) -> bool:
        """False if the name exists, and ``IF NOT EXISTS`` leaves it at that."""
        tree, is_view = statement.tree, statement.kind == "CreateView"
        known, kind = self.catalog.find(name)
        if kind is None or (kind == "view" and known != name and not statement.stores_rows):
            return True
        if kind not in _DROPPED_KINDS["View" if is_view else "Table"] or known != name:
            article = "an" if kind == "input" else "a"
            problem = f"{known} is {article} {kind} of the context"
            syntax.refuse(tree["name"], f"{problem}: use another name, or drop it first")
        if tree["or_replace"] or tree.get("or_alter"):
            return True
        if not tree["if_not_exists"]:
            syntax.refuse(tree["name"], f"{name} already exists: use another name, or OR REPLACE")
        return False

    def _create_table(self, name: str, statement: Statement) -> None:
        if statement.kind == "CreateTable":
            entry = Entry(self.stored(name, statement.query), "table")
        else:  # read through the view, which may rename its columns
            script = f"{statement.text}\n; {all_of(name)}"
            entry = Entry(self.stored(name, script), "materialized view")
        self.catalog = self.catalog.without([name]).adding([entry])
        self._inputs[name] = entry.input

    def _drop(self, tree: syntax.Node) -> None:
        what = syntax.keywords(tree["object_type"])
        if (kinds := _DROPPED_KINDS.get(tree["object_type"])) is None:
            syntax.refuse(tree, f"DROP {what} is not supported: a context has tables and views")
        names = set()
        for given in tree["names"]:
            written = syntax.defined_name(given)
            name, kind = self.catalog.find(written)
            if kind is None or (name != written and (kind == "view" or written != name.lower())):
                if not tree["if_exists"]:
                    syntax.refuse(given, f"there is no {what.lower()} {written}: see SHOW TABLES")
            elif kind in kinds:
                names |= {name, written}
            elif kind != "input" or not tree["if_exists"]:
                other = "VIEW" if kind in _DROPPED_KINDS["View"] else "TABLE"
                syntax.refuse(given, f"there is no {what.lower()} {written}: use DROP {other}")
        readers = self.catalog.views.readers_of(names)
        if tree["cascade"]:
            names.update(readers)
        elif what != "TABLE" or tree["restrict"]:  # a table is often dropped to be created again
            for view in (view for view in readers if view not in names):
                syntax.refuse(tree, f"the view {view} reads {readers[view]}: drop both, or CASCADE")
        self._remove(list(names))

    def _remove(self, names: list[str]) -> None:
        for name in filter(self._is_kept, names):
            del self._inputs[name]
        self.catalog = self.catalog.without(names)

    def _is_kept(self, name: str) -> bool:
        """Whether the call reads an entry of the context, and not data of its own, by this name."""
        entry, given = self.catalog.entries.get(name), self._inputs.get(name)
        return entry is not None and given is not None and entry.input.sources is given.sources

    def _job_for(self, query: str) -> SqlJob:
        """A query depends only on the entries that it names."""
        views = tuple(self.catalog.views.needed_by(query).values())
        inputs = []
        for name, given in self._inputs.items():
            if not self._is_kept(name):
                inputs.append(given)
            elif is_mentioned(name, [*views, query]):
                self.catalog.entries[name].checked()
                inputs.append(given)
        sources = (source for given in inputs for source in given.sources[:1])
        all_sources = tuple(dict.fromkeys([*self._job.spec.inputs, *sources]))
        spec = replace(self._job.spec, inputs=all_sources).with_inputs(tuple(inputs))
        return replace(self._job, text=query, views=views, spec=spec)

    def _plan(self, job: SqlJob) -> QueryPlan:
        with self._blaming_views(job):
            return planning.plan_query(job, self._runner.cache)

    def _check_view(self, name: str) -> None:
        job = replace(self._job_for(all_of(name)), writes_files=False)
        planning.plan_query(job, self._runner.cache)

    @contextmanager
    def _blaming_views(self, job: SqlJob) -> Iterator[None]:
        """If the block cannot plan ``job`` because of a view, the error names that view."""
        try:
            yield
        except QueryError:
            for name in self.catalog.views.needed_by(job.text):
                try:
                    self._check_view(name)
                except QueryError as error:
                    raise QueryError(
                        f"the view {name} is invalid in this call, which needs its inputs and "
                        f"udfs; in its statement: {str(error).removeprefix('invalid query: ')}"
                    ) from error
            raise


def _in_exact_format(spec: JobSpec, schema: pa.Schema) -> JobSpec:
    """Queries scan Parquet fastest, but only Arrow's own format keeps every type."""
    schema = physical_schema(schema, ())
    try:
        is_exact = not check_writable(schema, (), "parquet", "none")
    except OutputError:
        is_exact = False
    if is_exact:
        spec = replace(spec, output_format="parquet", compression=None)
    else:
        spec = replace(spec, output_format="arrow", compression="lz4")
    try:
        result_layout(spec, empty_batch(schema))
    except FunctionError as error:  # two columns have one name
        raise QueryError(f"invalid query: {error}") from error
    return spec
