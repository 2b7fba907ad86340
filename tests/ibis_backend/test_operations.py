"""Operations that the generator lacks, mostly because the DuckDB backend is no oracle for them."""

import itertools
from datetime import date, datetime, time, timedelta
from decimal import ROUND_HALF_UP, Decimal
from random import Random

import ibis
import pyarrow as pa
import pytest
from ibis import _
from ibis.common.exceptions import UnsupportedOperationError

from laminar.errors import QueryError
from tests.seeds import seeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:The .future.infer_string"),  # set by Ibis
]

STAMPS = list(map(datetime.fromisoformat, ["2026-01-01", "2026-01-03 20:00", "2026-01-09 01:00"]))
ROWS = {"n": [1, 2, 3], "s": ["b", "a", "b"], "ts": STAMPS, "a": [[4, 5], [], None]}


@pytest.fixture(scope="module")
def connection():
    connection = ibis.laminar.connect({"t": pa.table(ROWS)}, workers=1)
    yield connection
    connection.disconnect()


@pytest.fixture(scope="module")
def t(connection):
    return connection.table("t")


ELAPSED = _.ts - STAMPS[0]
DAYS = _.ts.date() - date(2026, 1, 1)
TOKYO = _.ts.cast("timestamp('UTC')").cast("timestamp('Asia/Tokyo')")
COLUMNS = {
    "shared dividend": (_.n / 4, [0.25, 0.5, 0.75]),
    "shared dividend in a window key": (_.count().over(group_by=_.n / 4), [1, 1, 1]),
    "precedence": ((~(_.n > 1)).identical_to((_.n > 1) & (_.n > 2)), [False, True, False]),
    "logarithm": ((10**_.n).log10().floor(), [1, 2, 3]),
    "unsigned": (_.n.cast("uint8"), [1, 2, 3]),
    "characters": ((_.s + "c").split("")[1], ["c", "c", "c"]),
    "hash": (_.s.hash().nunique(), [2, 2, 2]),
    "mode": (_.s.mode(), ["b", "b", "b"]),
    "mode with a tie": (_.s.mode(where=_.n > 1), ["a", "a", "a"]),
    "ordered first": (_.n.first(order_by=_.ts.desc()).over(group_by="s"), [3, 2, 3]),
    "filtered last": (_.n.last(order_by="ts", where=_.n < 2).over(group_by="s"), [1, None, 1]),
    "filtered argmax": (_.n.argmax(_.ts, where=_.n < 2).over(group_by="s"), [1, None, 1]),
    "decimal divisor": ((_.n / 10).cast("decimal(5, 2)") / Decimal("0.1"), [1, 2, 3]),
    "decimal that ends in zeros": (_.n / Decimal(100), [0.01, 0.02, 0.03]),
    "integer by decimal": (_.n * 7 / Decimal("0.07"), [100, 200, 300]),
    "elapsed seconds": (ELAPSED.as_unit("s").cast("int64") / 3600, [0, 68, 193]),
    "elapsed fraction": (
        (_.ts + ibis.interval(milliseconds=1500) - _.ts).as_unit("ms").cast("int64"),
        [1500] * 3,
    ),
    "unit converted by hand": (
        (_.ts - (ELAPSED.cast("int64") * 1000).as_interval("ms")),
        [STAMPS[0]] * 3,
    ),
    "days above an integer": (ELAPSED.days > 2, [False, False, True]),
    "hours among integers": (ELAPSED.hours.isin([1, 68]), [False, True, False]),
    "hours filled with an integer": (
        ELAPSED.hours.nullif(68).fill_null(5).cast("int"),
        [0, 5, 193],
    ),
    "elapsed time filled with an integer": (
        ELAPSED.lag().over(order_by="n").fill_null(5),
        [timedelta(seconds=5), timedelta(0), timedelta(hours=68)],
    ),
    "elapsed time minus days": (
        ELAPSED.nullif(0) - ibis.interval(days=3),
        [None, timedelta(hours=-4), timedelta(hours=121)],
    ),
    "elapsed hours": (ELAPSED.as_unit("h").cast("int64"), [0, 68, 193]),
    "months": (_.n.as_interval("Y").as_unit("M").cast("int64"), [12, 24, 36]),
    "days": (DAYS, [(0, 0, 0), (0, 2, 0), (0, 8, 0)]),
    "compared days": (DAYS.lag().over(order_by="n") > ibis.interval(days=1), [None, False, True]),
    "subtracted days": ((_.ts - DAYS).day(), [1, 1, 1]),
    "local days": (TOKYO.delta(TOKYO.min(), unit="day"), [0, 3, 8]),
    "zoned hours": (TOKYO.delta(TOKYO.min(), unit="hour"), [0, 68, 193]),
    "zoned bucket": (TOKYO.bucket(days=1, offset=ibis.interval(hours=-9)).hour(), [0, 0, 0]),
    "time of day": (_.ts.time().between("00:30", "02:00"), [False, False, True]),
    "parsed time": (_.ts.strftime("%H.%M").as_time("%H.%M"), [time(0), time(20), time(1)]),
    "time from parts": (ibis.time(_.n, 0, 0), [time(1), time(2), time(3)]),
}


@pytest.mark.parametrize(("value", "expected"), COLUMNS.values(), ids=COLUMNS)
def test_column(value, expected, t):
    assert t.mutate(x=value).to_pyarrow().sort_by("n")["x"].to_pylist() == expected


TABLES = {
    "describe": (lambda t: t.select("s").describe()["mode"], ["b"]),
    "sorted distinct": (lambda t: t.filter(_.n > 0).select("s").distinct().order_by("s").s, "ab"),
    "distinct after a sort": (
        lambda t: t.order_by(_.ts.desc()).select(x=_.n // 2).distinct().x,
        [1, 0],
    ),
    "distinct after a reversed sort": (
        lambda t: t.order_by(_.ts).select(x=_.n // 2).distinct().x,
        [0, 1],
    ),
    "days in a subquery": (
        lambda t: t.filter(_.n.as_interval("D").isin(t.select(x=DAYS).x)).n,
        [2],
    ),
    "intervals in a subquery": (
        lambda t: t.filter(DAYS.isin(t.select(x=_.n.as_interval("D")).x)).n,
        [2],
    ),
    "two offsets": (lambda t: t.order_by("n")[1:][1:].n, [3]),
    "last rows": (lambda t: t.order_by("n")[-2:].n, [2, 3]),
    "empty arrays": (lambda t: t.unnest("a", keep_empty=True).order_by("a").a, [4, 5, None, None]),
    "grouped days": (
        lambda t: t.group_by("s").agg(x=DAYS.max()).filter(_.x > ibis.interval(days=3)).s,
        ["b"],
    ),
}


@pytest.mark.parametrize(("make", "expected"), TABLES.values(), ids=TABLES)
def test_table(make, expected, t):
    assert make(t).to_list() == list(expected)


def test_a_difference_of_dates_is_a_timedelta_in_pandas(t):
    gaps = t.select("n", x=DAYS.lag().over(order_by="n")).order_by("n").to_pandas()["x"]
    assert gaps.dt.days.fillna(-1).tolist() == [-1, 0, 2]


def test_hours_added_to_a_difference_of_dates_reach_pandas(t):
    [gap] = t.filter(_.n == 2).select(x=DAYS + ibis.interval(hours=20)).to_pandas()["x"]
    assert STAMPS[0] + gap == STAMPS[1]


ROUND_TRIPS = {
    "array": lambda t: t.select(x=ibis.array([_.x])[0]),
    "unnest": lambda t: t.agg(a=_.x.collect()).unnest(_.a.name("x")),
    "struct": lambda t: (
        t.select(r=ibis.struct({"x": _.x, "y": _.ts - _.ts, "z": DAYS})).limit(9).select(_.r.x)
    ),
    "cache": lambda t: t.cache(),
}


@pytest.mark.parametrize("round_trip", ROUND_TRIPS.values(), ids=ROUND_TRIPS)
@pytest.mark.parametrize(
    ("gap", "bound", "expected"),
    [(DAYS, ibis.interval(days=3), 8), (ELAPSED, ibis.interval(seconds=300_000), 193 * 3600)],
    ids=["dates", "timestamps"],
)
def test_a_difference_keeps_its_unit(round_trip, gap, bound, expected, t):
    gaps = round_trip(t.mutate(x=gap))
    if gaps.x.type().is_interval():
        bound, unit = bound.as_unit(gaps.x.type().unit.short), bound.type().unit.short
        found = gaps.filter(_.x > bound).x.as_unit(unit)
    else:
        found = gaps.filter(_.x > bound).x
    assert found.cast("int64").to_list() == [expected]


@seeds(1, 10)
def test_a_cast_of_an_interval_counts_its_unit(connection, seed):
    random = Random(seed)
    gaps = sorted(timedelta(microseconds=random.randrange(10**size)) for size in range(1, 15))
    rows = ibis.memtable({"ts": [STAMPS[0] + gap for gap in gaps]})
    units = {"D": "days", "h": "hours", "s": "seconds", "ms": "milliseconds", "us": "microseconds"}
    for unit, name in units.items():
        gap = ELAPSED.as_unit(unit)
        counts = rows.order_by("ts").select(a=gap.cast("int64"), b=gap.try_cast("int64"))
        expected = [gap // timedelta(**{name: 1}) for gap in gaps]
        assert connection.to_pyarrow(counts).to_pydict() == {"a": expected, "b": expected}
    exact = connection.to_pyarrow(rows.select(x=ELAPSED.as_unit("us")).x)
    assert sorted(exact.to_pylist()) == gaps
    with pytest.raises(QueryError, match="fraction of a second"):
        connection.to_pyarrow(rows.select(x=ELAPSED))


@seeds(1, 10)
def test_a_result_keeps_the_digits_of_decimals(connection, seed, tmp_path):
    random = Random(seed)
    numbers = sorted(Decimal(random.randrange(100_000)).scaleb(-2) for _ in range(8))
    rows = connection.create_table("prices", pa.table({"d": numbers}), overwrite=True)
    squares, result = [number**2 for number in numbers], rows.select(x=_.d * _.d)
    result.to_parquet(tmp_path / "out")
    for table in (result, result.cache(), connection.read_parquet(tmp_path / "out")):
        assert sorted(table.x.to_list()) == squares
    assert sorted(result.to_pyarrow()["x"].to_pylist()) == squares
    for found in (result.execute().x, result.x.execute(), result.to_polars()["x"]):
        assert sorted(found) == squares
    assert result.x.sum().execute() == result.x.sum().to_polars() == sum(squares)
    assert rows.d.mean().to_pyarrow().as_py() == sum(numbers) / 8
    assert rows.d.max().sqrt().execute() == pytest.approx(float(numbers[-1].sqrt()))
    cents = [square.quantize(Decimal("0.01"), ROUND_HALF_UP) for square in squares]
    declared = connection.create_table("x", result, schema={"x": "decimal(9, 2)"}, overwrite=True)
    assert sorted(declared.x.to_list()) == cents
    small = result.filter(_.x < 999).x.round(2)
    assert sorted(small.to_list()) == [cent for cent in cents if cent < 999]


@pytest.mark.parametrize("kind", ["parquet", "delta", "csv"])
@pytest.mark.parametrize("start", ["file://", "file:", "file://localhost"])
def test_a_file_uri_names_a_local_path(t, connection, tmp_path, kind, start):
    uri = (tmp_path / "a b").as_uri().replace("file://", start)
    getattr(t.select("n"), f"to_{kind}")(uri)
    assert [path.name for path in tmp_path.iterdir()] == ["a b"]
    assert sorted(getattr(connection, f"read_{kind}")(uri).n.to_list()) == ROWS["n"]


def test_months_are_added_to_a_timestamp_and_not_to_a_duration(t):
    first, month = t.filter(_.n == 1), ibis.interval(months=1)
    with pytest.raises(QueryError, match="add them to a timestamp"):
        first.select(x=ELAPSED + month).to_pyarrow()
    assert first.select(x=_.ts + month - STAMPS[0]).x.to_list() == [timedelta(days=31)]


def test_an_integer_column_needs_a_unit_to_be_compared_with_hours(t):
    with pytest.raises(UnsupportedOperationError, match="as_interval"):
        t.filter(_.n > ibis.interval(hours=2)).n.to_list()
    assert t.filter(_.n.as_interval("h") > ibis.interval(hours=2)).n.to_list() == [3]


def test_an_array_of_date_differences_is_searched_by_number(t):
    with pytest.raises(UnsupportedOperationError, match="cast each difference"):
        t.filter(ibis.array([DAYS]).contains(ibis.interval(days=2))).n.to_list()
    assert t.filter(ibis.array([DAYS.cast("int64")]).contains(2)).n.to_list() == [2]


def test_floor_division_of_integers_is_exact(connection):
    numbers = [sign * size for sign in (1, -1) for size in (1, 7, 2**53 + 1, 2**63 - 1)]
    pairs = ibis.memtable(list(itertools.product(numbers, numbers)), columns=["a", "b"])
    rows = connection.to_pyarrow(pairs.mutate(x=_.a // _.b)).to_pylist()
    assert [row["x"] for row in rows] == [row["a"] // row["b"] for row in rows] != []


def test_a_seeded_sample_depends_only_on_the_seed_and_the_rows(connection):
    def sample(numbers, seed):
        rows = ibis.memtable({"n": numbers}).mutate(a=ibis.array([_.n]), r=ibis.struct({"n": _.n}))
        return sorted(connection.to_pyarrow(rows.sample(0.25, seed=seed).n).to_pylist())

    numbers = [0] * 1000 + list(range(1, 1001))
    kept = sample(numbers, 1)
    assert sample(numbers[::-1], 1) == kept != sample(numbers, 2)
    assert 200 < kept.count(0) < 300
    assert 420 < len(kept) < 580


def test_sql_text_means_the_same_as_in_the_context(connection, t):
    query = """
        select date_add(ts::date, 1) as a, to_char(ts, '%Y-%m-%d') as b, to_hex(n * 10) as c,
            try_cast(s as int) as d, lag(nullif(n, 2)) ignore nulls over (order by n) as e,
            (select max_by(s, n) from t) as f
        from t order by n"""
    expected = connection.context.sql(query).read_all().to_pylist()
    assert connection.sql(query).to_pyarrow().to_pylist() == expected
    assert t.alias("u").sql(query.replace("from t", "from u")).to_pyarrow().to_pylist() == expected


def test_an_array_sum_that_could_be_rounded_fails_with_a_remedy(t):
    large = t.filter(_.n == 1).select(a=ibis.array([_.n, 2**53]))
    with pytest.raises(QueryError, match="unnest the array"):
        large.a.sums().to_list()
    assert large.unnest("a").a.sum().execute() == 2**53 + 1


def test_a_moving_mode_is_refused(t):
    with pytest.raises(UnsupportedOperationError, match="moving or cumulative window"):
        t.s.mode().over(order_by="n", rows=(-1, 0)).to_list()
