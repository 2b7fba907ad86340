"""Invariant: a far time in one part of a query changes no value in another."""

# ruff: noqa: DTZ001 - local times have no zone

from datetime import datetime, timedelta

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.workers import rows_of, run

NOON = datetime(2024, 1, 1, 12)
NOON_NS = 1_704_110_400 * 10**9
FAR_CONSTANT = "n < 2 and us < timestamp '9999-12-31'"
FAR_TRY_CAST = "year(try_cast(s as timestamp)) > 2000"
FAR_DATA = "far::timestamp + interval '1 day' < timestamp '2200-01-01'"


@pytest.fixture(scope="module")
def query(tmp_path_factory):
    folder = tmp_path_factory.mktemp("times")
    columns = {
        "n": [0, 1, 2],
        "ns": pa.array([NOON_NS, NOON_NS + 123, -1], "timestamp[ns]"),
        "us": [NOON] * 3,
        "ms": pa.array([NOON] * 3, "timestamp[ms]"),
        "far": [NOON, NOON, datetime(9999, 1, 1)],
        "s": ["2024-01-01", "2025-01-01", "0001-01-01"],
    }
    pq.write_table(pa.table(columns), folder / "0.parquet")
    return lambda text: run(text, {"t": folder}, workers=1).table


@pytest.mark.slow
@pytest.mark.parametrize("condition", [FAR_CONSTANT, FAR_TRY_CAST, FAR_DATA])
def test_numbers_and_nanoseconds_stay_the_same(condition, query):
    text = """select x::bigint, x::double, try_cast(x as decimal(38, 0)), [x]::bigint[],
        (ms + interval '1 day')::bigint, (x - ms)::bigint, (max(x) over ())::bigint,
        arrow_cast(timestamp '2024-01-01', 'Int64'), date_trunc('day', ms)::bigint,
        greatest(ns, timestamp '2020-01-01'), ns at time zone 'Asia/Tokyo', to_timestamp(ns),
        ns > us, us >= '2024-01-01 12:00:00.0000001', us = timestamp '2024-01-01 12:00:00.0000001',
        ns in (us, ms), clock - us > interval '0 days', nullif(ns, us::timestamp(9))
        from (select *, us::timestamp x, now() clock from t) where {} order by n"""
    assert query(text.format(condition)).columns == query(text.format("n < 2")).columns


@pytest.mark.parametrize("limit", ["", "limit 1"])
@pytest.mark.parametrize(
    "condition", [FAR_TRY_CAST, pytest.param(FAR_CONSTANT, marks=pytest.mark.slow)]
)
def test_a_far_time_outside_the_result_keeps_its_types(condition, limit, query):
    text = f"""select try_cast(s as timestamp), ns - us, ns - try_cast(s as timestamp)
        from t where {{}} order by n desc {limit}"""
    assert query(text.format(condition)).columns == query(text.format("n < 2")).columns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select n from t where ns = far", [0]),
        (
            "select n from t where try_cast(s || ' 00:00:00.0000001' as timestamp) <= '2024-01-01'",
            [2],
        ),
        ("select n from t where try_cast(far as timestamp) > '2261-01-01'", [2]),
        ("select n from t where ns > far", [1]),
        ("select n from t where ns in (select far from t)", [0]),
        ("select n from t where ns in ('2024-01-01 12:00:00', '9999-12-31')", [0]),
        ("select a.n from t a join t b on a.ns = b.far", [0, 0]),
        ("select n from t where array_has([far], ns)", [0]),
        ("select n from t where array_position([far], us::timestamp(9)) = 1", [0, 1]),
        ("select year(date_bin('1 day', ns, timestamp '0001-01-01')) from t where n = 2", [1969]),
        (
            "select year(x) from (values (timestamp '9999-12-31'), (null)) v(x) where x > now()",
            [9999],
        ),
        (
            "select n from (select *, now() b from t) where year(ns) <= year(b) + 1000",
            [0, 1, 2],
        ),
    ],
)
def test_different_units_meet_exactly(text, expected, query):
    assert sorted(query(text)[0].to_pylist()) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select count(distinct coalesce(ns{}, timestamp '9999-12-31')) from t",
        "select count(*) from (select ns{} from t where n < 2 union select far from t)",
        "select count(distinct least(ns::text{}::timestamp, far)) from t",
        "select count(distinct array_append([ns{}], far)) from t",
    ],
)
def test_a_loss_of_digits_is_an_error_with_a_remedy(text, query):
    with pytest.raises(QueryError, match=r"cast that operand to timestamp\(6\)"):
        query(text.format(""))
    assert rows_of(query(text.format("::timestamp(6)"))) == [(2,)]


@pytest.mark.slow
@pytest.mark.parametrize("count", ["1", "n"])
def test_the_nanoseconds_of_an_interval_are_not_dropped(count, query):
    with pytest.raises(QueryError, match="further digits"):
        query(f"select far::timestamp + ({count} || ' nanoseconds')::interval from t")


@pytest.mark.slow
def test_too_many_nanoseconds_for_a_number_are_an_error_with_a_remedy(query):
    with pytest.raises(QueryError, match=r"extract\(epoch from x\).*timestamp\(6\)"):
        query("select s::timestamp::bigint from t")
    text = "select min(extract(epoch from s::timestamp)), min(s::timestamp(6)::bigint) from t"
    assert rows_of(query(text)) == [(-62_135_596_800, -62_135_596_800 * 10**6)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "microseconds"),
    [
        ("+ interval '5 seconds 1 microsecond'", 5_000_001),
        ("+ arrow_cast(1500, 'Duration(ns)')", 1),
        ("- arrow_cast(n + 1500, 'Duration(ns)')", -1),
        ("+ interval '1 second' + interval '1500 nanoseconds'", 1_000_001),
    ],
)
def test_a_sum_with_a_coarse_timestamp_keeps_microseconds(step, microseconds, query):
    for column in ("us", "ms"):
        found = query(f"select distinct {column} {step} from t")[0].to_pylist()
        assert found == [NOON + timedelta(microseconds=microseconds)]


@pytest.mark.slow
@pytest.mark.parametrize("condition", [FAR_CONSTANT, FAR_DATA])
def test_nanoseconds_added_to_microseconds_give_the_same_sum(condition, query):
    text = "select us - interval '1 nanosecond' from t where {}"
    assert query(text.format(condition)).columns == query(text.format("n < 2")).columns


@pytest.mark.slow
def test_a_cast_to_nanoseconds_makes_a_sum_exact(query):
    text = "select distinct (ms::timestamp(9) + arrow_cast(1500, 'Duration(ns)'))::bigint from t"
    assert rows_of(query(text)) == [(NOON_NS + 1500,)]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["interval '1 microsecond'", "arrow_cast(n, 'Duration(us)')"])
def test_a_fraction_that_is_added_to_milliseconds_changes_only_its_own_sum(step, query):
    others = "ns - us::timestamp a, ns + interval '1 hour' b, ms + interval '1 day' c"
    result = query(f"select ms - {step}, {others} from t where n = 1")
    assert result[0].to_pylist() == [NOON - timedelta(microseconds=1)]
    ticks = query(f"select (ms + {step})::bigint from t where n = 1")
    assert rows_of(ticks) == [(NOON_NS // 10**6,)]
    assert result.columns[1:] == query(f"select {others} from t where n = 1").columns


def test_a_recursion_keeps_the_fractions_that_it_adds(query):
    step = "select n + 1, x + interval '1 microsecond' from r where n < 2"
    recursion = f"with recursive r(n, x) as (select n, ms from t where n = 0 union all {step})"
    times = query(f"{recursion} select x from r order by n")[0].to_pylist()
    assert times == [NOON + timedelta(microseconds=count) for count in range(3)]
