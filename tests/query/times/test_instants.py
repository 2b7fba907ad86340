"""Invariant: a TIMESTAMPTZ stays an instant on every path, and a TIMESTAMP stays a local time."""

import random

import pyarrow as pa
import pytest

import laminar
from tests.query.workers import rows_of, run

NOON = "'2026-01-15 12:00:00'"
HOUR = "extract(hour from ts at time zone 'America/New_York')"
INSTANTS = [
    f"select timestamptz {NOON}",
    f"values ({NOON}::timestamp with time zone)",
    "select to_timestamp(1768478400)",
    "select to_timestamp_millis(1768478400000)",
    "select from_unixtime(1768478400)",
    "select to_timestamp('2026-01-15 13:00 +0100', '%Y-%m-%d %H:%M %z')",
    f"select * from generate_series(timestamptz {NOON}, timestamptz {NOON}, interval '1 day')",
]
LOCAL_TIMES = [
    f"select timestamp {NOON}",
    f"select {NOON}::timestamptz::timestamp",
    f"select to_timestamp({NOON}, '%Y-%m-%d %H:%M:%S')",
    f"select timestamp {NOON} + (now() - now())",
    f"select first_value(timestamp {NOON} order by now())",
]
PATHS = [
    *(
        f"select {value} from {{}}"
        for value in (
            *("min(ts)", "max_by(ts, 1)", "max(ts) over ()", "lag(ts, 0) over ()", "distinct ts"),
            *("date_trunc('hour', ts)", "date_bin(interval '1 hour', ts)", "ts + (ts - ts)"),
            *("ts + interval '1 minute'", "coalesce(ts, '9999-12-31')", "greatest(ts, null)"),
            *("case when random() < 2 then ts end", "unnest([ts])", "array_agg(ts)[1]"),
            *("named_struct('a', ts, 'b', now(), 'c', ts::timestamp)['a']", "(select ts)"),
        )
    ),
    "select null where false union select ts from {}",
    "with recursive r as (select ts from {} union select ts from r) select * from r",
]


def through(source, paths):
    for path in paths:
        source = path.format(f"({source}) t(ts)")
    return source


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(len(PATHS))),
        *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(len(PATHS), 300)),
    ],
)
def test_a_conversion_does_not_depend_on_the_path(seed):
    paths = [PATHS[seed % len(PATHS)], random.Random(seed).choice(PATHS[:-1])]
    for sources, hour in ((INSTANTS, 7), (LOCAL_TIMES, 12)):
        text = through(sources[seed % len(sources)], [*paths, f"select {HOUR}, ts from {{}}"])
        result = run(text, {}, workers=1).table
        assert (result[0].to_pylist(), result[1].type.tz) == ([hour], None), text


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        "ts = tokyo",
        "ts in (select tokyo from t)",
        "[ts, tokyo][1] = tokyo",
        "ifnull(ts, ts) = tokyo",
        "(select count(*) from (select tokyo from t union select ts from t)) = 1",
        f"lag(tokyo, 1, timestamptz {NOON}) over () = tokyo",
    ],
)
def test_an_instant_equals_itself_in_another_zone(condition):
    text = f"""with t as (select min(timestamptz {NOON}) ts,
        timestamp '2026-01-15 21:00:00' at time zone 'Asia/Tokyo' tokyo)
        select {condition} from t"""
    assert rows_of(run(text, {}, workers=1).table) == [(True,)]


def test_a_number_counts_from_utc_in_any_session():
    calls = ["to_timestamp(value)", "to_timestamp(value::double)", "to_timestamp(value::decimal)"]
    calls += [f"to_timestamp_{unit}(value)" for unit in ("seconds", "millis", "micros", "nanos")]
    calls += ["to_timestamp_millis(value::double)", "from_unixtime(value)::timestamptz"]
    calls += ["from_unixtime(value)", "from_unixtime(value)::timestamp"]
    items = ", ".join(f"hour({call})" for call in calls)
    result = run(f"select {items} from range(1)", {}, workers=1, time_zone="Asia/Tokyo").table
    assert rows_of(result) == [(9,) * len(calls)]


def test_parsed_text_has_the_zone_of_the_session():
    text = f"""select hour(to_timestamp(s)), to_timestamp_millis(s)
        from (values ({NOON}), ('2026-01-15T03:00:00Z')) t(s)"""
    result = run(text, {}, workers=1, time_zone="Asia/Tokyo").table
    assert rows_of(result) == [(12, "2026-01-15T03:00:00+00:00")] * 2


@pytest.mark.slow
def test_a_table_keeps_its_instants_and_their_result_type():
    with laminar.Context(workers=1) as context:

        def rows(text, **options):
            return rows_of(context.sql(text, **options).read_all())

        context.sql(f"""create table a as select [timestamptz {NOON}] times,
            {{instant: timestamptz {NOON}, clock: timestamp {NOON}}} pair;
            create materialized view b (ts) as select times[1] from a""")
        assert rows(f"select {HOUR} from b") == [(7,)]
        assert context.sql("select * from b").schema.types == [pa.timestamp("ns")]
        in_tokyo = "select hour(ts) from b where ts = '2026-01-15 21:00:00'"
        assert rows(in_tokyo, time_zone="Asia/Tokyo") == [(21,)]
        nested = "select hour(times[1]), hour(pair.instant), hour(pair.clock) from a"
        assert rows(nested, time_zone="Asia/Tokyo") == [(21, 21, 12)]
        context.sql("create or replace table a as select ts::timestamp ts from b")
        assert rows(f"select {HOUR} from a") == [(12,)]
