from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from tests.flow.operators.harness import TIMED, at, outputs, rows, start, tuples

KEYED = flow.read(flow.batches(lambda start: iter(()))).key_by("user")
SINK = flow.parquet("out")

NOON = datetime(2026, 12, 1, 12, tzinfo=UTC)
TIME = pa.timestamp("us")
DAY = timedelta(days=1)


def batch(**columns):
    return pa.record_batch(columns)


def test_aggregates_accumulate_across_batches_and_skip_nulls():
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
    with pytest.raises(InputError, match="'sum' overflows int64"):
        outputs(job, [batch(user=["a"], price=[large])] * 2)
    with pytest.raises(InputError, match="a sum of 'price' overflows 64 bits"):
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
def test_aggregates_of_each_type_accumulate_across_batches(function, values, expected):
    job = KEYED.aggregate(made=("value", function)).write(SINK)
    made = outputs(job, [batch(user=["a", "a"], value=values)] * 2)
    assert made[-1] == {"user": "a", "made": expected}


def test_an_unsupported_aggregate_type_is_named():
    job = KEYED.aggregate(made=("page", "sum")).write(SINK)
    with pytest.raises(
        InputError, match=r"cannot aggregate made=sum\(page\), where page is string"
    ):
        outputs(job, [batch(user=["a"], page=["x"])])


def test_at_end_emits_each_key_once():
    job = KEYED.at_end().aggregate(n="count").write(SINK)
    test = flow.JobTester(job)
    test.send({"user": ["a", "b"]})
    test.send({"user": ["a"]})
    assert tuples(test) == []
    test.finish()
    assert sorted(tuples(test)) == [("a", 2), ("b", 1)]


def test_a_custom_fold_keeps_its_state_across_batches():
    def last_page(state, rows):
        before = state.get(rows.select(["user"]))
        state.put(rows)
        return rows.append_column("before", before["page"].combine_chunks())

    job = KEYED.fold(last_page, {"page": pa.string()}).write(SINK)
    made = outputs(job, [batch(user=["a"], page=["x"]), batch(user=["a", "b"], page=["y", "z"])])
    assert [row["before"] for row in made] == [None, "x", None]


def test_a_conflicting_or_missing_key_column_is_named():
    with pytest.raises(ConfigError, match="'user' is a key"):
        KEYED.aggregate(user="count")
    with pytest.raises(ConfigError, match="'user' is a key"):
        KEYED.fold(lambda state, rows: None, {"user": pa.int64()})
    with pytest.raises(UnsupportedKeyError, match="'user'"):
        outputs(KEYED.aggregate(n="count").write(SINK), [batch(person=["a"])])


def test_a_fold_that_groups_with_arrow_sees_one_zero():
    def count(state, batch):
        return pa.table(batch).group_by("user").aggregate([([], "count_all")])

    test = start(KEYED.fold(count, {}))
    test.send({"user": [-0.0, 0.0, float("nan"), -float("nan"), None]})
    assert sorted(map(str, tuples(test))) == ["(0.0, 2)", "(None, 1)", "(nan, 2)"]


def test_first_and_last_use_arrival_order_without_event_time():
    test = start(KEYED.aggregate(first=("v", "first"), last=("v", "last")))
    test.send({"user": [1, 1, 1], "v": [None, "a", "b"]})
    test.send({"user": [1, 1], "v": ["c", None]})
    assert tuples(test) == [(1, "a", "b"), (1, "a", "c")]


def test_a_running_top_emits_the_ranking_of_each_updated_key():
    test = start(KEYED.top(2, "v", rank="rank"))
    test.send({"user": [1, 1, 2], "v": [5, 3, 9]})
    test.send({"user": [1], "v": [4]})
    assert tuples(test) == [(1, 5, 1), (1, 3, 2), (2, 9, 1), (1, 5, 1), (1, 4, 2)]


def test_a_ttl_expires_only_keys_without_recent_rows():
    test = start(TIMED.ttl(8).deduplicate())
    test.send(rows(("a", 0), ("b", 0), ("b", 5)))
    test.restart(2)
    test.advance_watermark(at(9))
    test.send(rows(("a", 10), ("b", 10)))
    test.advance_watermark(at(10))
    assert tuples(test) == [("a", 0), ("b", 0), ("a", 10)]
    test.advance_watermark(at(19))
    assert test.state_rows == 0


def test_a_ttl_drops_distinct_values_with_their_key():
    test = start(TIMED.ttl(8).aggregate(n=("v", "count_distinct")))
    test.send(rows(("a", 0), ("a", 0), ("b", 5), v=[1, 2, 1]))
    test.advance_watermark(at(9))
    test.send(rows(("a", 10), ("b", 10), v=[1, 1]))
    test.advance_watermark(at(10))
    assert tuples(test) == [("a", 2), ("b", 1), ("a", 1), ("b", 1)]


def with_timer(period_s, **options):
    def on_due(state, due):
        if period_s is not None:
            later = pc.add(due["due"], timedelta(seconds=period_s))
            state.put(pa.table({"key": due["key"], "due": later}))
        return due

    def set_timer(state, batch):
        state.put(batch.select(["key", "due"]))

    return start(TIMED.fold(set_timer, {"due": TIME}, timer="due", on_timer=on_due, **options))


def timers(*triples):
    """Rows of a key, a time and a timer."""
    due = pa.array([at(it[2]) for it in triples], TIME)
    return rows(*(it[:2] for it in triples), due=due)


def test_a_timer_fires_once_can_be_moved_and_survives_rescaling():
    test = with_timer(None)
    test.send(timers(("a", 1, 5), ("b", 1, 5), ("c", 1, 5)))
    test.send(timers(("b", 2, 20), ("c", 2, None)))
    test.advance_watermark(at(5))
    assert tuples(test) == [("a", 5)]
    test.restart(3)
    test.finish()
    assert tuples(test) == [("a", 5), ("b", 20)]


def test_rows_within_the_lateness_move_a_timer_in_event_time_order():
    test = with_timer(None)
    for time in (30, 4, 0, 8):
        test.send(timers(("a", time, time + 5)))
    test.finish()
    assert tuples(test) == [("a", 13), ("a", 35)]


def test_a_timer_sooner_than_min_delay_is_an_error():
    test = with_timer(None, min_delay=10)
    test.send(timers(("a", 0, 9)))
    with pytest.raises(ConfigError, match="'due' less than 10 s after the time of its rows"):
        test.finish()


@pytest.mark.parametrize(("min_delay", "sizes"), [(0, [2] * 20), (10, [20, 18, 2])])
def test_min_delay_gives_a_fold_several_rows_of_a_key(min_delay, sizes):
    def extend(state, batch):
        found.append(len(batch))
        state.put(batch.select(["key", "due"]))

    found = []
    test = start(
        TIMED.fold(extend, {"due": TIME}, timer="due", on_timer=print, min_delay=min_delay)
    )
    test.send(timers(*((key, time, time + 10) for time in range(20) for key in "ab")))
    test.advance_watermark(at(20))
    assert found == sizes


def test_a_periodic_timer_catches_up_and_stops_at_the_end_of_input():
    test = with_timer(10)
    test.send(timers(("a", 5, 5)))
    test.advance_watermark(at(30))
    test.finish()
    test.restart()
    assert tuples(test) == [("a", 5), ("a", 15), ("a", 25), ("a", 35)]


def test_a_timer_that_would_fire_forever_is_an_error():
    test = with_timer(0)
    test.send(timers(("a", 5, 5)))
    with pytest.raises(ConfigError, match="already fired"):
        test.advance_watermark(at(5))
