"""Which functions of DuckDB's catalogue a condition may call."""

import duckdb
import pytest

from laminar.io.read.where.sql import Engine

SESSION = {"getvariable", "in_search_path", "now", "today", "transaction_timestamp", "txid_current"}


@pytest.fixture(scope="module")
def impure():
    return Engine().impure_functions()


def functions(condition):
    with duckdb.connect() as database:
        query = f"SELECT function_name FROM duckdb_functions() WHERE {condition}"
        return {name for (name,) in database.execute(query).fetchall()}


def test_only_volatile_clock_and_session_scalars_are_refused(impure):
    scalars = functions("function_type = 'scalar'")
    current = {name for name in scalars if name.startswith(("current_", "get_current_"))}
    assert impure & scalars == functions("stability = 'VOLATILE'") | current | SESSION


def test_aggregates_are_refused(impure):
    assert functions("function_type = 'aggregate'") <= impure


def test_a_macro_is_refused_if_anything_that_it_calls_is(impure):
    assert {"ago", "geometric_mean", "wavg", "json_group_array", "user"} <= impure
    assert not {"nullif", "list_sum", "split_part", "date_add", "array_to_string"} & impure
