"""Compares DataFusion's result for a query with its result for the bound query, without rules."""

from types import SimpleNamespace
from unittest.mock import patch

import pyarrow.parquet as pq

from laminar.errors import QueryError
from laminar.io.read.plan import Layout, TextFacts
from laminar.io.schema import pack_schema
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.corrections import rewriting
from laminar.query.corrections.binding.syntax import split
from laminar.query.corrections.rules.subqueries.lowering import lower_subqueries
from laminar.query.engine import Engine
from laminar.query.engine_errors import engine_errors
from laminar.query.inputs.store import register_shared
from laminar.query.memory import Memory
from laminar.query.script import Session
from tests.query.workers import assert_same


def engine_with(folder, paths, time_zone=None):
    """An engine with the tables in memory, and the tables as the binder needs them."""
    engine, tables = Engine(folder, Memory(1 << 30), 1, 1024, Session(time_zone=time_zone)), {}
    engine.context.sql("set datafusion.execution.target_partitions = 1")
    for name, path in paths.items():
        rows = pq.read_table(path)
        tables[name] = SimpleNamespace(
            name=name,
            private_name=f"input {name}",
            schema=rows.schema,
            is_sample=True,
            number=len(tables),
            plan=SimpleNamespace(
                layout=Layout(pack_schema(rows.schema), (), row_bytes=8), texts=TextFacts()
            ),
            widest_piece=None,
        )
        for registered in (name, f'"input {name}"'):
            engine.context.from_arrow(rows, registered)
    return engine, tables


def bound_script(statements, engine, tables, query_rules=()):
    """The algebra has no text for a correlated subquery, so that one rule remains."""
    with patch.multiple(
        rewriting,
        _FIRST_RULES=(),
        _TYPE_RULES=(),
        _VALUE_RULES=(),
        _RULES=[lower_subqueries],
        _QUERY_RULES=query_rules,
    ):
        return rewriting.rewrite(statements, engine, tables, frozenset()).script


def keeps_a_right_answer(query, paths, expected):
    """Whether DataFusion alone gives ``expected``. If so, the bound query must give it too."""
    *views, text = split(query.text)
    with temporary_folder() as folder:
        engine, _ = engine_with(folder, paths, query.time_zone)
        try:
            with engine_errors("DataFusion alone"):
                for view in views:
                    engine.create_view(view)
                own = engine.query(text).to_arrow_table()
            assert_same(own, expected, ordered=query.is_ordered)
        except (QueryError, AssertionError):
            return False
    try:
        assert_same(_bound_result(query, paths, ()), own, ordered=query.is_ordered)
    except (QueryError, AssertionError):
        # The bound text can meet a fault of the optimizer that the original text happens to miss.
        # These rules only hide facts from the optimizer, so they cannot repair a wrong binding.
        hidden = _bound_result(query, paths, rewriting._QUERY_RULES)
        assert_same(hidden, own, ordered=query.is_ordered)
    return True


def _bound_result(query, paths, query_rules):
    with temporary_folder() as folder, engine_errors("the bound query"):
        engine, tables = engine_with(folder, paths, query.time_zone)
        script = bound_script(split(query.text), engine, tables, query_rules)
        for number, shared in enumerate(script.shared):
            rows = engine.query(shared).to_arrow_table()
            register_shared(engine, number, rows.schema, [rows.to_batches()])
        return engine.query(script.text).to_arrow_table()
