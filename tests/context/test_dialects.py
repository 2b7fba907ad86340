"""``EXPLAIN``, and the two options whose rules differ from those of the query."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.cli.main import main

pytestmark = pytest.mark.slow

GROUPS = "select k, count(*) from t group by k"


@pytest.fixture(scope="module")
def context():
    with laminar.Context({"t": pa.table({"k": [2, None, 3]})}, workers=1) as context:
        yield context


def values(reader):
    return reader.read_all().column(0).to_pylist()


def test_where_divides_exactly_and_the_query_truncates(context):
    assert sorted(values(context.sql("select k from t where k / 2 = 1"))) == [2, 3]
    assert values(context.sql("select k from t", where="k / 2 = 1")) == [2]
    assert sorted(values(context.sql("select k from t", where="k // 2 = 1"))) == [2, 3]


@pytest.mark.parametrize(
    ("key", "in_files", "in_query"),
    [
        ("k", [2, 3, None], [2, 3, None]),
        ("k desc", [3, 2, None], [None, 3, 2]),
        ("k desc nulls first", [None, 3, 2], [None, 3, 2]),
    ],
)
def test_sort_by_puts_nulls_last_in_both_directions(context, tmp_path, key, in_files, in_query):
    summary = context.sql("select k from t", out=tmp_path / "out", sort_by=key, partitions=1)
    assert isinstance(summary, laminar.Summary)
    assert pq.read_table(tmp_path / "out")["k"].to_pylist() == in_files
    assert values(context.sql(f"select k from t order by {key}")) == in_query


@pytest.mark.parametrize("heading", ["explain", "/* a */ EXPLAIN\n-- b\nverbose"])
def test_explain_returns_the_text_of_the_option(context, heading):
    assert values(context.sql(f"{heading} {GROUPS}")) == [context.sql(GROUPS, explain=True)]


def test_explain_runs_the_earlier_statements_but_not_its_own(context):
    context.sql("create table u as select k from t; explain create table v as select k from u")
    assert values(context.sql("show tables")) == ["t", "u"]


def test_explain_writes_no_output(tmp_path):
    with pytest.raises(laminar.ConfigError, match="omit `out`"):
        laminar.sql("explain select 1", out=tmp_path / "out")


def test_a_single_call_and_the_command_explain_alike(capsys):
    (plan,) = values(laminar.sql("explain select 1", workers=1))
    assert main(["sql", "explain select 1", "--workers=1", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"plan": plan}
    assert main(["sql", "explain select 1", "--workers=1"]) == 0
    assert capsys.readouterr().out == f"{plan}\n"
