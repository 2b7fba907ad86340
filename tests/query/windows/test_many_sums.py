"""Invariant: a shared overflow check gives the result, or the error, of separate checks."""

import random

import pyarrow as pa
import pytest

from laminar.errors import QueryError
from laminar.query.corrections.rules.aggregates import many_sums
from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.fields import Kind
from tests.query.keyed_tables import seeds, write
from tests.query.workers import assert_same, duckdb_alone, run

FORMS = [
    *("{x} + {c}", "{c} - {x}", "{x} * {c}", "-({x})", "{x} + {y}", "{x} - {y}", "{x} * {y}"),
    *("{x} % 7", "coalesce({x}, {c})", "case when k = 1 then {x} end", "{x}::bigint + {c} + 1"),
]


def summand(rng, depth):
    if depth == 0:
        return rng.choice("aab")
    x, y = (summand(rng, rng.randrange(depth)) for _ in "xy")
    return "(" + rng.choice(FORMS).format(x=x, y=y, c=rng.choice([0, 1, 3, -5, 1000])) + ")"


def result_or_none(text, inputs):
    try:
        return run(text, inputs, workers=1).table
    except QueryError as error:
        if "overflow" not in str(error).lower():
            raise
        return None


@pytest.mark.parametrize("seed", seeds(1, 500))
def test_one_check_equals_a_check_of_each_value(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)

    def column(data_type, bits):
        low = rng.choice([0, -(2**bits)])
        values = [rng.choice([None, low, rng.randrange(low, 2**bits)]) for _ in range(20)]
        return pa.array(values, data_type)

    a = column(pa.int64(), rng.choice([4, 20, 31, 53, 60, 63]))
    table = pa.table({"k": [0, 1] * 10, "a": a, "b": column(pa.int32(), rng.choice([4, 4, 31]))})
    inputs = {"t": write(table, tmp_path / "t")}
    filters = ["", "", " filter (where b > 2)"]
    sums = [f"sum({summand(rng, 3)}){rng.choice(filters)} s{number}" for number in range(3)]
    rest = rng.choice(["", "group by k", "group by rollup(k, b)", "where k > 1", "group by k + 1"])
    others = rng.choice(["count(*)", "count(distinct b)", "max(a)", "sum(a)"])
    text = f"select {others}, {', '.join(sums)} from t {rest}"
    monkeypatch.setattr(many_sums, "SUMS_MIN", 99)
    separate = result_or_none(text, inputs)
    monkeypatch.setattr(many_sums, "SUMS_MIN", 1)
    together = result_or_none(text, inputs)
    assert (together is None) == (separate is None)
    if together is not None:
        assert together.schema == separate.schema
        wide = "with t as (select k, a::hugeint a, b::hugeint b from stored) "
        expected = duckdb_alone(wide + text.replace("bigint", "hugeint"), {"stored": inputs["t"]})
        assert_same(
            together,
            expected.cast(together.rename_columns(expected.column_names).schema),
            ordered=False,
        )


def test_sums_that_differ_in_a_constant_share_their_aggregates(tmp_path):
    inputs = {"t": write(pa.table({"x": [1, 2, None]}), tmp_path / "t")}
    outcome = run(f"select {', '.join(f'sum(x + {n})' for n in range(20))} from t", inputs)
    assert [column[0].as_py() for column in outcome.table] == [3 + 2 * n for n in range(20)]
    operators = ops.walk_operators(outcome.stages[0].plan)
    [aggregation] = [operator for operator in operators if operator.kind is Kind.AGGREGATE]
    assert len(properties.aggregate_functions(aggregation)) == 5


def test_large_sums_fail_only_if_they_overflow(tmp_path):
    inputs = {"t": write(pa.table({"x": [2**62, 2**62, -(2**62)]}), tmp_path / "t")}
    text = f"select {', '.join(f'sum(x + {n})' for n in range(8))} from t"
    assert run(text, inputs).table[1].to_pylist() == [2**62 + 3]
    assert result_or_none(f"{text} where x > 0", inputs) is None


def test_narrow_operands_of_bigint_arithmetic_do_not_overflow(tmp_path):
    inputs = {"t": write(pa.table({"x": pa.array([2**20], pa.int32())}), tmp_path / "t")}
    text = "select sum(x * x + 1), sum(x * x + 2), sum(x * x + 3) from t"
    assert run(text, inputs).table[0].to_pylist() == [2**40 + 1]
