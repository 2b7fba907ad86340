"""Runs the SQL statements of one call: CREATE, DROP, SHOW TABLES, and the final query.

``CREATE TABLE`` runs its query as a job that writes to the context's storage. ``CREATE VIEW`` plans
its query to check it, and stores the text. A materialized view is a table, or a view if its rows
cannot be stored. The statements change only the runner's own copy of the catalog, so a call that
fails leaves the context unchanged.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.planner.output.result_layout import result_layout
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import Name
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Summary
from laminar.context.catalog import Catalog, CatalogEntry, is_mentioned
from laminar.context.runner import JobRunner
from laminar.context.storage import Storage
from laminar.errors import FunctionError, OutputError, QueryError
from laminar.io.output_options import OutputOptions
from laminar.io.schema import physical_schema
from laminar.io.write.writers import check_writable
from laminar.query import planning
from laminar.query.corrections.binding import syntax
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.statements import Statement, select_all, values_query

_log = logging.getLogger(__name__)

_KINDS_BY_OBJECT_TYPE: Final = {
    "Table": ("table", "input"),
    "View": ("view", "materialized view"),
    "MaterializedView": ("materialized view",),
}
"""For each object type of the SQL parser, the catalog kinds that it can drop or replace."""

_CHANGING_FUNCTIONS: Final = frozenset(
    """random rand uuid now today current_date current_time current_timestamp localtime
    localtimestamp""".split()  # noqa: SIM905
)
"""The built-in functions whose results differ from query to query."""


class StatementRunner:
    """Runs statements, in order, against a copy of the context's catalog.

    ``job`` is the template for the job of each statement. It has the options of the call, and the
    inputs of both the call and the context.
    """

    def __init__(
        self,
        job: SqlJob,
        catalog: Catalog,
        job_runner: JobRunner,
        storage: Storage,
        staging: Name | None,
        monitor: Monitor,
    ) -> None:
        self.catalog = catalog
        """The catalog after the statements so far. The context adopts it if the call succeeds."""
        self._job = job
        self._job_runner = job_runner
        self._storage = storage
        self._staging = staging
        self._monitor = monitor
        self._inputs = {named_input.name: named_input for named_input in job.spec.named_inputs}
        """The inputs and tables that the next statement can read, with the call's read options."""

    def run(self, statement: Statement) -> Summary | None:
        """Run any statement. Return the summary of a query, or ``None`` for CREATE and DROP."""
        if not statement.has_result:
            self.run_ddl(statement)
            return None
        job = self._job_for(self._query_of(statement))
        return self._job_runner.run_query(job, self._plan(job), self._monitor)

    def run_ddl(self, statement: Statement) -> None:
        """Run a ``CREATE`` or ``DROP`` statement."""
        if statement.kind == "Drop":
            self._drop(statement.tree)
            return
        name_node = statement.tree["name"]
        is_view = statement.kind == "CreateView"
        _, name = syntax.split_name(name_node)
        if not is_view:
            syntax.defined_name(name_node)
        stores_rows = statement.stores_rows
        if is_view and stores_rows and not self._storage.can_store(self._staging):
            self._check_repeatable(name, statement)
            _log.warning(
                "each query computes the view %s again, because the cluster has no staging", name
            )
            stores_rows = False
        if not self._should_create(name, statement, stores_rows=stores_rows):
            return
        if stores_rows:
            self._create_table(name, statement)
        else:
            self._create_view(name, statement)

    def explain(self, statement: Statement) -> str:
        """Return the stages of the statement's query as text."""
        job = self._job_for(self._query_of(statement))
        with self._report_invalid_view(job):
            return planning.explain(job, self._job_runner.input_cache)

    def result_schema(self) -> pa.Schema:
        """Plan the call's query, and return the schema of its result."""
        plan = self._plan(self._job_for(self._job.text))
        return physical_schema(plan.schema, ())

    def materialize(self, name: str, query: str) -> CatalogEntry:
        """Run ``query`` into the context's storage, and return its files as the table ``name``."""
        declared_types, doubts = {}, {}

        def write(folder: str) -> Summary:
            job = self._job_for(query)
            spec = replace(job.spec, out=folder, writing=OutputOptions(), overwrite=False)
            # The file format depends on the result's schema, so the query is planned first.
            plan = self._plan(replace(job, spec=spec, writes_files=False))
            columns = zip(plan.schema.names, plan.declared_types, strict=False)
            declared_types.update({column: kind for column, kind in columns if kind is not None})
            doubts.update({plan.schema.names[place]: it for place, it in plan.doubts.items()})
            job = replace(job, spec=_with_lossless_format(spec, plan.schema), writes_files=True)
            return self._job_runner.run_query(job, plan, self._monitor)

        table, _ = self._storage.create_table(name, self._staging, write)
        return CatalogEntry(table, "table", declared_types=declared_types, doubts=doubts)

    # -- CREATE ----------------------------------------------------------------------------

    def _should_create(self, name: str, statement: Statement, *, stores_rows: bool) -> bool:
        """Return ``False`` if ``IF NOT EXISTS`` applies. Raises ``QueryError`` on a conflict."""
        existing_name, kind = self.catalog.find(name)
        if kind is None:
            return True
        differs_in_case = existing_name != name
        if differs_in_case and kind == "view" and not stores_rows:
            return True  # only two views may have names that differ just in case

        tree = statement.tree
        object_type = "View" if statement.kind == "CreateView" else "Table"
        if differs_in_case or kind not in _KINDS_BY_OBJECT_TYPE[object_type]:
            article = "an" if kind == "input" else "a"
            problem = f"{existing_name} is {article} {kind} of the context"
            syntax.refuse(tree["name"], f"{problem}: use another name, or drop it first")
        syntax.check_same_schema(tree["name"], self.catalog.views.schema_of(name))
        if tree["or_replace"] or tree.get("or_alter"):
            return True
        if not tree["if_not_exists"]:
            syntax.refuse(tree["name"], f"{name} already exists: use another name, or OR REPLACE")
        return False

    def _check_repeatable(self, name: str, statement: Statement) -> None:
        """Refuse a materialized view without stored rows if each query would get other rows."""
        views = self.catalog.views.needed_by(statement.text).values()
        for node in syntax.nodes([statement.tree, *map(syntax.parse, views)]):
            call = node.get("Function", {})
            function = syntax.names_of(call["name"])[-1] if "name" in call else ""
            if function in _CHANGING_FUNCTIONS or node.get("sample"):
                problem = f"{function or 'TABLESAMPLE'} would give {name} other rows in each query"
                syntax.refuse(statement.tree["name"], f"{problem}: pass staging to store its rows")

    def _create_table(self, name: str, statement: Statement) -> None:
        """Create a table or a materialized view."""
        schema, _ = syntax.split_name(statement.tree["name"])
        if schema:  # the query would take the rows that it replaces for a table of another schema
            self._remove([name])
        if statement.kind == "CreateTable":
            entry = self.materialize(name, statement.query)
        else:
            # The rows are read through the view, because a view can rename its query's columns.
            script = f"{statement.text}\n; {select_all(name)}"
            entry = replace(self.materialize(name, script), kind="materialized view")
        self.catalog = self.catalog.without([name]).with_entries([entry])
        if schema:
            views = self.catalog.views.with_stored(name, schema)
            self.catalog = replace(self.catalog, views=views)
        self._inputs[name] = entry.input

    def _create_view(self, name: str, statement: Statement) -> None:
        if name in self.catalog.entries:  # the view replaces a materialized view
            self._remove([name])
        views = self.catalog.views.with_view(name, statement)
        self.catalog = replace(self.catalog, views=views)
        self._check_view(name)

    # -- DROP ------------------------------------------------------------------------------

    def _drop(self, tree: syntax.Node) -> None:
        keyword = syntax.keywords(tree["object_type"])
        if tree["object_type"] not in _KINDS_BY_OBJECT_TYPE:
            syntax.refuse(tree, f"DROP {keyword} is not supported: a context has tables and views")
        names: set[str] = set()
        for name_node in tree["names"]:
            names |= self._resolve_drop_target(tree, name_node, keyword)

        dependent_views = self.catalog.views.readers_of(names)
        # A plain DROP TABLE keeps its views, because a table is often dropped to be created again.
        if tree["cascade"]:
            names.update(dependent_views)
        elif keyword != "TABLE" or tree["restrict"]:
            for view, source in dependent_views.items():
                if view not in names:
                    syntax.refuse(tree, f"the view {view} reads {source}: drop both, or CASCADE")
        self._remove(list(names))

    def _resolve_drop_target(
        self, tree: syntax.Node, name_node: syntax.Node, keyword: str
    ) -> set[str]:
        """Return one name of a ``DROP``, in the catalog's spelling and in the statement's.

        The set is empty if ``IF EXISTS`` skips the name. Raises ``QueryError``.
        """
        schema, sql_name = syntax.split_name(name_node)
        catalog_name, kind = self.catalog.find(sql_name)
        problem = f"there is no {keyword.lower()} {'.'.join([*schema, sql_name])}"
        if schema and schema != self.catalog.views.schema_of(sql_name):
            kind = None
        # SQL lowercases an unquoted name, which then also matches an entry such as "Orders".
        matches_in_lowercase = kind != "view" and sql_name == catalog_name.lower()
        exists = kind is not None and (sql_name == catalog_name or matches_in_lowercase)
        if not exists:
            if tree["if_exists"]:
                return set()
            syntax.refuse(name_node, f"{problem}: see SHOW TABLES")
        if self.catalog.views.is_materialized(catalog_name):
            kind = "materialized view"
        if kind not in _KINDS_BY_OBJECT_TYPE[tree["object_type"]]:
            if kind == "input" and tree["if_exists"]:
                return set()
            right_keyword = "VIEW" if kind in _KINDS_BY_OBJECT_TYPE["View"] else "TABLE"
            syntax.refuse(name_node, f"{problem}: use DROP {right_keyword}")
        return {catalog_name, sql_name}

    def _remove(self, names: list[str]) -> None:
        for name in names:
            if self._is_from_catalog(name):
                del self._inputs[name]
        self.catalog = self.catalog.without(names)

    def _is_from_catalog(self, name: str) -> bool:
        """Return whether ``name`` refers to a catalog entry, and not to the call's own data."""
        if name not in self.catalog.entries or name not in self._inputs:
            return False
        return self.catalog.entries[name].input.sources is self._inputs[name].sources

    # -- planning --------------------------------------------------------------------------

    def _query_of(self, statement: Statement) -> str:
        """Return the query that computes the rows which ``statement`` returns or stores."""
        if statement.kind == "ShowTables":
            kinds = dict.fromkeys(self._inputs, "input") | self.catalog.kinds
            return values_query(["table_name", "table_type"], sorted(kinds.items()))
        if statement.has_result:
            return statement.text
        return statement.query

    def _job_for(self, query: str) -> SqlJob:
        """Build the job of ``query``, which depends only on the views and entries that it names."""
        view_statements = tuple(self.catalog.views.needed_by(query).values())
        inputs = []
        declared_types, doubts = {}, {}
        sources = list(self._job.spec.inputs)
        for name, named_input in self._inputs.items():
            if self._is_from_catalog(name):
                if not is_mentioned(name, [*view_statements, query]):
                    continue
                self.catalog.entries[name].check_working_directory()
                declared_types[name] = self.catalog.entries[name].declared_types
                doubts[name] = self.catalog.entries[name].doubts
            inputs.append(named_input)
            sources += named_input.sources[:1]
        distinct_sources = tuple(dict.fromkeys(sources))
        spec = replace(self._job.spec, inputs=distinct_sources).with_inputs(tuple(inputs))
        session = replace(self._job.session, declared_types=declared_types, doubts=doubts)
        return replace(self._job, text=query, views=view_statements, spec=spec, session=session)

    def _plan(self, job: SqlJob) -> QueryPlan:
        with self._report_invalid_view(job):
            return planning.plan_query(job, self._job_runner.input_cache)

    def _check_view(self, name: str) -> None:
        """Raise ``QueryError`` unless a query of all rows of the view can be planned."""
        job = replace(self._job_for(select_all(name)), writes_files=False)
        planning.plan_query(job, self._job_runner.input_cache)

    @contextmanager
    def _report_invalid_view(self, job: SqlJob) -> Iterator[None]:
        """If the block cannot plan ``job`` because of a view, raise an error that names it."""
        try:
            yield
        except QueryError:
            for name in self.catalog.views.needed_by(job.text):
                try:
                    self._check_view(name)
                except QueryError as error:
                    cause = str(error).removeprefix("invalid query: ")
                    raise QueryError(
                        f"the view {name} is invalid in this call, which needs its inputs and "
                        f"udfs; in its statement: {cause}"
                    ) from error
            raise


def _with_lossless_format(spec: JobSpec, schema: pa.Schema) -> JobSpec:
    """Choose a table's format: Parquet is fastest to scan, but only Arrow IPC keeps every type."""
    schema = physical_schema(schema, ())
    if _parquet_keeps_types(schema):
        spec = replace(spec, output_format="parquet", compression=None)
    else:
        spec = replace(spec, output_format="arrow", compression="lz4")
    try:
        result_layout(spec, empty_batch(schema))
    except FunctionError as error:  # two columns have the same name
        raise QueryError(f"invalid query: {error}") from error
    return spec


def _parquet_keeps_types(schema: pa.Schema) -> bool:
    try:
        notes_on_changed_types = check_writable(schema, (), "parquet", "none")
    except OutputError:
        return False
    return not notes_on_changed_types
