"""A filter keeps the same rows as DuckDB, for every type that conditions support."""

import datetime
import decimal
import random

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import run_shuffle
from laminar.errors import ConfigError, InputError
from laminar.io.read.where.bounds import ranges_of
from laminar.io.read.where.row_filter import RowFilter
from laminar.io.schema import conform, physical_schema

ROWS = 1_000


@pytest.fixture(scope="module")
def table():
    """Sorted by ``i``, ``day`` and ``ts``; every column but ``i`` has nulls."""
    i = np.arange(ROWS)
    start = datetime.datetime(2024, 1, 1)  # noqa: DTZ001 - as tables have them

    def with_nulls(values, kind=None):
        return pa.array([None if n % 7 == 3 else it for n, it in enumerate(values)], kind)

    times = [start + datetime.timedelta(hours=int(n)) for n in i]
    countries = [("DE", "FR", "it's", "")[n % 4] for n in i]
    return pa.table(
        {
            "i": pa.array(i, pa.int32()),
            "amount": with_nulls(
                [decimal.Decimal(int(n) - 300).scaleb(-2) for n in i], pa.decimal128(15, 2)
            ),
            "share": with_nulls([float("nan") if n % 50 == 0 else n / 10 for n in i]),
            "day": with_nulls([it.date() for it in times]),
            "ts": with_nulls(times, pa.timestamp("ms")),
            "utc": with_nulls(times, pa.timestamp("us", "UTC")),
            "country": with_nulls(countries),
            "view": with_nulls(countries, pa.string_view()),
            "category": with_nulls(countries).dictionary_encode(),
            "paid": with_nulls([bool(n % 3) for n in i]),
            "odd name": with_nulls(i, pa.uint8() if ROWS < 256 else pa.uint16()),
        }
    )


CONDITIONS = [
    "i < 10",
    "i <> 10",
    "i % 2 = 0 and not (i between 10 and 900)",
    "amount > 0 and country = 'DE'",
    "amount = 1.5",
    "amount <= -2.995",
    "amount * 2 > 13.97",
    "amount is null or amount in (1, 2.50)",
    "share > 99",
    "share < 0.35",
    "share = 0.1",
    "day >= '2024-02-01'",
    "day = date '2024-01-03'",
    "day between '2024-01-30' and '2024-02-02'",
    "ts < '2024-01-02 06:00:00'",
    "utc < '2024-01-02 06:00:00'",
    "ts >= timestamp '2024-02-10 00:00:00'",
    "country <> 'DE'",
    "country not in ('DE', 'FR')",
    "country in ('DE', null)",
    "country = 'it''s'",
    "country like 'i%' and view = 'it''s' and category like '%s'",
    "category = 'FR'",
    "category in ('DE', '')",
    "lower(country) = 'de'",
    "length(country) = 0",
    "paid",
    "not paid and i > 500",
    "paid is not true and country is not null",
    '"odd name" > 990 -- the last ones',
    "case when paid then i < 5 else i > 995 end",
    "coalesce(country, 'DE') = 'DE'",
    "extract(month from day) = 2",
    "country = 'now' or i = 3 or country = 'select'",
]


def groups_of(path, row_filter, constants=()):
    """The row groups that may have rows, as planning finds them."""
    with pq.ParquetFile(path) as file:
        groups = [file.metadata.row_group(i) for i in range(file.num_row_groups)]
    return row_filter.possible(
        [(ranges_of(group, row_filter.columns), constants) for group in groups]
    )


@pytest.mark.parametrize("where", CONDITIONS)
@pytest.mark.slow
def test_filtered_rows_equal_duckdb(table, tmp_path, where):
    """Also with row groups pruned by their statistics."""
    plain = table.set_column(8, "category", table["category"].cast(pa.string()))
    duckdb.sql("set TimeZone = 'UTC'")
    expected = duckdb.from_arrow(plain).filter(f"({where}\n)").project("i").fetchall()
    path = tmp_path / "x.parquet"
    pq.write_table(table, path, row_group_size=50)
    row_filter = RowFilter(where, table.schema, "x")
    physical = physical_schema(table.schema, ["country"])
    with pq.ParquetFile(path) as file:
        batches = [
            row_filter(conform(batch, physical))
            for group in sorted(groups_of(path, row_filter))
            for batch in file.iter_batches(20, [group])
        ]
    assert [(i,) for batch in batches for i in batch["i"].to_pylist()] == sorted(expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "groups"),
    [
        ("i >= 950", {19}),
        ("i >= 950 and share > 3", {19}),
        ("i >= 950 and lower(country) = 'de'", {19}),
        ("day < '2024-01-02'", {0}),
        ("day < '2024-01-02' and amount is not null", {0}),
        ("utc < '2024-01-02'", {0}),
        ("country = 'us'", set()),
        ("share > 1000", set(range(20))),  # NaN is larger, and in no statistics
        ("i = 3 or amount = 3", {0, 12}),
        ("i = 3 or share = 3", set(range(20))),
        ("day is null", set(range(20))),
    ],
)
def test_row_groups_without_matching_rows_are_pruned(table, tmp_path, where, groups):
    pq.write_table(table, tmp_path / "x.parquet", row_group_size=50)
    assert groups_of(tmp_path / "x.parquet", RowFilter(where, table.schema, "x")) == groups


def test_pruning_and_filtering_use_the_time_zone_of_the_column(table, tmp_path):
    """Text is a time in the column's zone."""
    zone = pa.timestamp("us", "Europe/Berlin")
    table = pa.table({"ts": table["utc"].cast(zone), "i": table["i"]})
    pq.write_table(table, tmp_path / "x.parquet", row_group_size=50)
    row_filter = RowFilter("ts < '2024-01-03 03:00:00'", table.schema, "x")
    assert 0 in groups_of(tmp_path / "x.parquet", row_filter)
    assert row_filter(table.to_batches()[0])["i"].to_pylist() == [
        i for i in range(50) if i % 7 != 3
    ]


def test_partition_values_are_used_for_pruning(table):
    schema = table.schema.append(pa.field("year", pa.int32())).append(pa.field("c", pa.string()))
    row_filter = RowFilter("year = 2024 and c is null and i < 100", schema, "x")
    pieces = [
        ({"i": (0, 50, False)}, (("year", "2024"), ("c", None))),
        ({"i": (500, 550, False)}, (("year", "2024"), ("c", None))),
        ({}, (("year", "2024"), ("c", None))),
        ({}, (("year", "2023"), ("c", None))),
        ({}, (("year", "2024"), ("c", "x"))),
    ]
    assert row_filter.possible(pieces) == {0, 2}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "message"),
    [
        ("i >", "syntax error"),
        ("i = 1; drop table x", "syntax error"),
        ("i + 1", "expected a boolean condition, got int32"),
        ("1 = 1", "refers to no column"),
        ("i = 'x'", "Could not convert string 'x'"),
        ("day > 'yesterday'", "date"),
        ("sum (i) > 3", "'sum' is not a deterministic function of one row"),
        ("i > avg(i)", "'avg' is not a deterministic function of one row"),
        ("row_number() over (order by i) < 3", "'over' is not a deterministic function of one row"),
        ("i > (select 3)", "'select' is not a deterministic function of one row"),
        ("ts < now()", "'now' is not a deterministic function of one row"),
        ("day < current_date", "'current_date' is not a deterministic function of one row"),
        ("i = 1) or (i = 2", "syntax error"),
        ("first(i) = 1", "'first' is not a deterministic function of one row"),
        ("unnest(i) = 1", ""),
        ("nope(i) = 1", "nope"),
        ("columns('i|paid') = 1", ""),
        ("i = 1, paid", ""),
        ("i = 1 as x", ""),
    ],
)
def test_an_invalid_condition_gives_a_one_line_error(table, where, message):
    with pytest.raises(ConfigError) as refused:
        RowFilter(where, table.schema, "x")
    assert f"`where` {where}" in str(refused.value)
    assert message in str(refused.value)
    assert "\n" not in str(refused.value)


def test_an_unknown_column_is_named(table):
    with pytest.raises(InputError, match=r"x\.parquet has no column 'I'; it has: i, amount"):
        RowFilter("I = 1", table.schema, "x.parquet")


def test_decimals_of_256_bits_are_compared_if_their_digits_allow():
    rows = pa.record_batch({"d": pa.array([-1, 2], pa.decimal256(9, 2))})
    assert RowFilter("d < 0", rows.schema, "x")(rows) == rows[:1]
    for kind in (pa.decimal256(39, 2), pa.list_(pa.decimal256(9, 2))):
        with pytest.raises(ConfigError, match="`where` cannot compare column 'd'"):
            RowFilter("d is null", pa.schema({"d": kind}), "x")


LITERALS = {
    "i": ["0", "49", "50", "500.5", "'120'", "1e2", "3000000000", "null"],
    "i * 3000000": ["0", "2000000000"],
    "i // 7 - amount": ["0", "60.25"],
    "amount": ["-3", "1.505", "1e0"],
    "share": ["50", "1000", "'nan'"],
    "day": ["'2024-01-20'", "date '9999-12-31'", "timestamp '2024-01-03 01:00:00'"],
    "ts": ["'2024-01-03 02:00:00'", "date '2024-01-20'", "'0001-01-01'"],
    "utc": ["'2024-01-03 03:00:00'", "date '2024-01-20'", "'2024-01-03 02:00:00+00'"],
    "country": ["''", "'DE'", "'zz'", "7", "null"],
    "paid": ["true", "false"],
}


def condition(rng, depth):
    if depth:
        form = rng.choice(["({} and {})", "({} or {})", "not ({})", "({}) is not true", "{}"])
        return form.format(condition(rng, depth - 1), condition(rng, depth - 1))
    column = rng.choice([*LITERALS, *["i", "day", "ts", "utc"] * 3])  # these can be pruned
    a, b = rng.choices(LITERALS[column], k=2)
    operator, no = rng.choice(["=", "<>", "<", "<=", ">", ">="]), rng.choice(["", "not"])
    tests = [f"{operator} {a}", f"{no} in ({a}, {b})", f"{no} between {a} and {b}", f"is {no} null"]
    return rng.choice([f"{a} {operator} {column}", *(f"{column} {test}" for test in tests)])


@pytest.mark.timeout(600)
@pytest.mark.parametrize("count", [40, pytest.param(400, marks=pytest.mark.nightly)])
@pytest.mark.slow
def test_random_conditions_give_duckdbs_rows_or_a_refusal(table, tmp_path, count):
    """The oracle is a WHERE on DuckDB's own table; the filter prunes and works batch by batch."""
    table = table.set_column(5, "utc", table["utc"].cast(pa.timestamp("us", "Europe/Berlin")))
    table = table.drop_columns("view")
    pq.write_table(table, tmp_path / "x.parquet", row_group_size=50)
    oracle, compared, pruned = duckdb.connect(), 0, 0
    oracle.from_arrow(table).create("t")
    oracle.execute("set TimeZone = 'Europe/Berlin'")
    for seed in range(count):
        where = condition(random.Random(seed), seed % 3)
        try:
            row_filter = RowFilter(where, table.schema, "x")
            groups = sorted(groups_of(tmp_path / "x.parquet", row_filter))
            rows = pa.concat_tables([table[:0], *(table.slice(50 * at, 50) for at in groups)])
            batches = map(row_filter, rows.combine_chunks().to_batches(400))
            found = [(i,) for batch in batches for i in batch["i"].to_pylist()]
            expected = oracle.execute(f"select i from t where {where} order by i").fetchall()
        except (ConfigError, InputError, duckdb.Error):
            assert "3000000" in where or "country" in where, (
                where
            )  # an overflow, or text as a number
            continue
        assert found == expected, where
        compared, pruned = compared + 1, pruned + (len(groups) < 20)
    assert compared > 0.7 * count
    assert pruned > 0.1 * count


def matches(where, **columns):
    rows = pa.record_batch(columns)
    return RowFilter(where, rows.schema, "x")(rows).num_rows


def test_nanoseconds_compare_with_any_year():
    times = pa.array([0, 2**63 - 1, None], pa.timestamp("ns"))
    for where in (
        "t < '9999-12-31'",
        "date '9999-12-31' > t",
        "t between '0001-01-01' and '9999-12-31'",
    ):
        assert matches(where, t=times) == 2
    assert matches("t >= timestamp '9999-12-31' or t < '0001-01-01'", t=times) == 0


@pytest.mark.parametrize("zone", ["Europe/Berlin", "+01:00"])
def test_literal_is_in_the_zone_of_the_column(zone):
    times = pa.array([-1800, -86_400], pa.timestamp("s", zone))
    assert matches("t >= '1970-01-01 00:00:00'", t=times) == 1


ZONED = {
    name: pa.array(seconds, pa.timestamp("s", zone))
    for name, seconds, zone in [("a", [0, 0, 9], "UTC"), ("b", [-1800, 1800, None], "Asia/Tokyo")]
}


@pytest.mark.parametrize(
    ("where", "count"),
    [
        ("a < b", 1),
        ("a is not null and b is null", 1),
        ("b >= '1970-01-01 08:30:00+09:00' and a in ('1970-01-01T00:00:00Z')", 2),
        ("b between '1970-01-01 00:00:00+01' and a", 1),
    ],
)
def test_columns_of_different_zones_are_compared_as_instants(where, count):
    assert matches(where, **ZONED) == count


@pytest.mark.parametrize(
    "where",
    [
        "a < b and b > '1970-01-01 00:00:00'",
        "a < b and b > '1970-01-01'",
        "hour(a) = hour(b)",
        "a::date = b::date",
        "a < b + interval 1 day",
        "a is null or s.b > '1970-01-01 00:00:00'",
    ],
)
def test_a_condition_that_depends_on_one_of_several_zones_is_refused(where):
    with pytest.raises(ConfigError, match=r"different time zones: Asia/Tokyo, UTC: compare them"):
        matches(where, **ZONED, s=pa.StructArray.from_arrays([ZONED["b"]], ["b"]))


def test_overflow_is_refused_and_the_remedy_works():
    values = pa.array([50_000], pa.int32())
    with pytest.raises(InputError, match=r"Overflow.*::HUGEINT"):
        matches("q * q > 1000000000", q=values)
    assert matches("q::HUGEINT * q > 1000000000", q=values) == 1


def test_long_conditions_work_and_deep_ones_are_refused():
    assert matches(" or ".join(f"i = {2 * i}" for i in range(1000)), i=range(100)) == 50
    with pytest.raises(ConfigError, match=r"deep|depth"):
        matches("i" + " + 1" * 2000 + " > 0", i=[1])


@pytest.mark.slow
@pytest.mark.parametrize(
    "where",
    [
        "s rlike 'b' and q * 100000 > 1000000000",
        "q <=> 50000",
        "initcap(s) = 'Abc'",
        "s <> S",
    ],
)
def test_conditions_of_the_polars_dialect_work_only_for_a_resumed_job(where):
    rows = pa.record_batch({"s": ["abc"], "S": ["x"], "q": pa.array([50_000], pa.int32())})
    assert RowFilter(where, rows.schema, "x", allow_polars=True)(rows) == rows
    with pytest.raises(ConfigError, match="`where`"):
        RowFilter(where, rows.schema, "x")


@pytest.mark.parametrize("where", ["q % 0 is null", "`q` > 1"])
def test_division_by_zero_and_backticks_need_no_polars(where):
    assert matches(where, q=pa.array([50_000], pa.int32())) == 1


def test_text_is_not_compared_with_a_fraction_as_text():
    with pytest.raises(ConfigError, match="explicit cast is required, as in s::DOUBLE"):
        matches("s > 9.5", s=["10"])
    assert matches("s::DOUBLE > 9.5", s=["10"]) == 1


@pytest.mark.slow
def test_data_error_is_reported_once_without_losing_a_worker(tmp_path):
    pq.write_table(pa.table({"s": ["7", "a"]}), path := tmp_path / "x.parquet")
    seen = []
    with pytest.raises(InputError, match=r"x\.parquet: `where` s::int = 7: .*'a'.*TRY"):
        run_shuffle(
            path,
            by="s",
            out=tmp_path / "out",
            where="s::int = 7",
            workers=1,
            on_progress=seen.append,
        )
    assert seen[-1].losses == ()
    assert matches("try(s::int) = 7", s=["7", "a"]) == 1


def test_a_duration_is_not_truncated_to_be_compared():
    batch = pa.record_batch({"d": pa.array([1000, 2000, 1001], pa.duration("ns"))})
    row_filter = RowFilter("d > interval 1 microsecond", batch.schema, "t")
    assert row_filter(batch[:2]) == batch[1:2]
    with pytest.raises(InputError, match="would lose data"):
        row_filter(batch)
