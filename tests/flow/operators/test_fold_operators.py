from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from laminar.flow.operators.watermarks import END_OF_TIME
from tests.flow.operators.harness import outputs

KEYED = flow.read(flow.batches(lambda start: iter(()))).key_by("user")
SINK = flow.parquet("out")

NOON = datetime(2026, 12, 1, 12, tzinfo=UTC)
DAY = timedelta(days=1)


def batch(**columns):
    return 0, pa.record_batch(columns)


def test_aggregates_go_on_over_batches_and_skip_nulls():
    job = KEYED.aggregate(
        n="count",
        priced=("price", "count"),
        sum=("price", "sum"),
        low=("price", "min"),
        high=("price", "max"),
    ).write(SINK)
    one = batch(user=["a", "b", "a"], price=[3, None, 5])
    two = batch(user=["b", "a"], price=[None, 1])
    made = outputs(job, [one, two])
    assert made[2:] == [
        {"user": "b", "n": 2, "priced": 0, "sum": None, "low": None, "high": None},
        {"user": "a", "n": 3, "priced": 3, "sum": 9, "low": 1, "high": 5},
    ]


def test_a_sum_that_overflows_is_an_error():
    job = KEYED.aggregate(sum=("price", "sum")).write(SINK)
    large = 2**62
    with pytest.raises(InputError, match="'sum' does not fit int64"):
        outputs(job, [batch(user=["a"], price=[large])] * 2)
    with pytest.raises(InputError, match="a sum of 'price' does not fit 64 bits"):
        outputs(job, [batch(user=["a", "a"], price=[large, large])])
    made = outputs(job, [batch(user=["a", "b", "a"], price=[large, large, -5])])
    assert [row["sum"] for row in made] == [large - 5, large]


@pytest.mark.parametrize(
    ("function", "values", "expected"),
    [
        ("sum", pa.array([Decimal("1.25"), Decimal("3.5")], pa.decimal128(10, 2)), Decimal("9.50")),
        ("sum", pa.array([Decimal(1), Decimal(3)], pa.decimal256(76, 0)), Decimal(8)),
        ("min", pa.array([Decimal(3), Decimal(1)], pa.decimal128(38, 0)), Decimal(1)),
        ("max", pa.array([NOON, NOON - DAY], pa.timestamp("us", "Europe/Berlin")), NOON),
        ("min", pa.array([True, False]), False),
        ("min", pa.array(["b", "a"], pa.string_view()), "a"),
        ("max", pa.array(["b", "a"]).dictionary_encode(), "b"),
    ],
    ids=lambda value: str(value.type) if isinstance(value, pa.Array) else "",
)
def test_aggregates_of_each_type_go_on_over_batches(function, values, expected):
    job = KEYED.aggregate(made=("value", function)).write(SINK)
    made = outputs(job, [batch(user=["a", "a"], value=values)] * 2)
    assert made[-1] == {"user": "a", "made": expected}


def test_what_cannot_be_aggregated_is_named():
    job = KEYED.aggregate(made=("page", "sum")).write(SINK)
    with pytest.raises(
        InputError, match=r"cannot aggregate made=sum\(page\), where page is string"
    ):
        outputs(job, [batch(user=["a"], page=["x"])])


def test_at_the_end_of_the_input_each_key_comes_once():
    job = KEYED.at_end().aggregate(n="count").write(SINK)
    events = [batch(user=["a", "b"]), 5, batch(user=["a"])]
    assert outputs(job, events) == []
    made = outputs(job, [*events, END_OF_TIME])
    assert sorted((row["user"], row["n"]) for row in made) == [("a", 2), ("b", 1)]


def test_a_fold_of_ones_own_keeps_what_it_likes():
    def last_page(state, rows):
        before = state.get(rows.select(["user"]))
        state.put(rows)
        return rows.append_column("before", before["page"].combine_chunks())

    job = KEYED.fold(last_page, {"page": pa.string()}).write(SINK)
    made = outputs(job, [batch(user=["a"], page=["x"]), batch(user=["a", "b"], page=["y", "z"])])
    assert [row["before"] for row in made] == [None, "x", None]


def test_columns_that_do_not_fit_are_named():
    with pytest.raises(ConfigError, match="'user' is a key"):
        KEYED.aggregate(user="count")
    with pytest.raises(ConfigError, match="'user' is a key"):
        KEYED.fold(lambda state, rows: None, {"user": pa.int64()})
    with pytest.raises(UnsupportedKeyError, match="'user'"):
        outputs(KEYED.aggregate(n="count").write(SINK), [batch(person=["a"])])
