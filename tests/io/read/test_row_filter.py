"""What a filter keeps is what DuckDB keeps, for every type that conditions are written for."""

import datetime
import decimal

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import ConfigError, InputError
from laminar.io.read.footers import ranges_of
from laminar.io.read.row_filter import RowFilter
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


def groups_of(path, kept, constants=()):
    """The row groups that may have rows, as planning finds them."""
    with pq.ParquetFile(path) as file:
        groups = [file.metadata.row_group(i) for i in range(file.num_row_groups)]
    return kept.possible([(ranges_of(group, kept.columns), constants) for group in groups])


@pytest.mark.parametrize("where", CONDITIONS)
def test_the_rows_that_duckdb_keeps(table, tmp_path, where):
    """Also when only those row groups are read that may have some, by their statistics."""
    plain = table.set_column(8, "category", table["category"].cast(pa.string()))
    duckdb.sql("set TimeZone = 'UTC'")
    expected = duckdb.from_arrow(plain).filter(f"({where}\n)").project("i").fetchall()
    path = tmp_path / "x.parquet"
    pq.write_table(table, path, row_group_size=50)
    kept = RowFilter(where, table.schema, "x")
    physical = physical_schema(table.schema, ["country"])
    with pq.ParquetFile(path) as file:
        batches = [
            kept(conform(batch, physical))
            for group in sorted(groups_of(path, kept))
            for batch in file.iter_batches(20, [group])
        ]
    assert [(i,) for batch in batches for i in batch["i"].to_pylist()] == sorted(expected)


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
        ("i = 3 or amount = 3", set(range(20))),
        ("day is null", set(range(20))),
    ],
)
def test_row_groups_without_such_rows_are_not_read(table, tmp_path, where, groups):
    pq.write_table(table, tmp_path / "x.parquet", row_group_size=50)
    assert groups_of(tmp_path / "x.parquet", RowFilter(where, table.schema, "x")) == groups


def test_times_in_a_zone(table, tmp_path):
    """Text is a time in the column's zone."""
    zone = pa.timestamp("us", "Europe/Berlin")
    table = pa.table({"ts": table["utc"].cast(zone), "i": table["i"]})
    pq.write_table(table, tmp_path / "x.parquet", row_group_size=50)
    kept = RowFilter("ts < '2024-01-03 03:00:00'", table.schema, "x")
    assert 0 in groups_of(tmp_path / "x.parquet", kept)
    assert kept(table.to_batches()[0])["i"].to_pylist() == [i for i in range(50) if i % 7 != 3]


def test_what_folders_say_counts(table):
    schema = table.schema.append(pa.field("year", pa.int32())).append(pa.field("c", pa.string()))
    kept = RowFilter("year = 2024 and c is null and i < 100", schema, "x")
    pieces = [
        ({"i": (0, 50, False)}, (("year", "2024"), ("c", None))),
        ({"i": (500, 550, False)}, (("year", "2024"), ("c", None))),
        ({}, (("year", "2024"), ("c", None))),
        ({}, (("year", "2023"), ("c", None))),
        ({}, (("year", "2024"), ("c", "x"))),
    ]
    assert kept.possible(pieces) == {0, 2}


@pytest.mark.parametrize(
    ("where", "said"),
    [
        ("i >", "unable to parse"),
        ("i = 1; drop table x", "unexpected token"),
        ("i + 1", "this is int32, and not true or false"),
        ("1 = 1", "names no column"),
        ("i = 'x'", "cannot compare string with numeric type"),
        ("day > 'yesterday'", "date"),
        ("sum (i) > 3", "'sum' is not known from a row alone"),
        ("i > avg(i)", "'avg' is not known from a row alone"),
        ("row_number() over (order by i) < 3", "'over' is not known from a row alone"),
        ("i > (select 3)", "'select' is not known from a row alone"),
        ("ts < now()", "'now' is not known from a row alone"),
        ("day < current_date", "'current_date' is not known from a row alone"),
        ("i = 1) or (i = 2", "unexpected token"),
        ("first(i) = 1", "'first' is not known from a row alone"),
        ("unnest(i) = 1", ""),
        ("nope(i) = 1", "nope"),
        ("columns('i|paid') = 1", ""),
        ("i = 1, paid", ""),
        ("i = 1 as x", ""),
    ],
)
def test_what_is_no_condition_on_a_row_is_refused_in_one_line(table, where, said):
    with pytest.raises(ConfigError) as refused:
        RowFilter(where, table.schema, "x")
    assert f"--where {where}" in str(refused.value)
    assert said in str(refused.value)
    assert "\n" not in str(refused.value)


def test_an_unknown_column_is_named(table):
    with pytest.raises(InputError, match=r"x\.parquet has no column 'I'; it has: i, amount"):
        RowFilter("I = 1", table.schema, "x.parquet")


def test_decimals_of_256_bits_are_compared_if_their_digits_allow():
    rows = pa.record_batch({"d": pa.array([-1, 2], pa.decimal256(9, 2))})
    assert RowFilter("d < 0", rows.schema, "x")(rows) == rows[:1]
    for kind in (pa.decimal256(39, 2), pa.list_(pa.decimal256(9, 2))):
        with pytest.raises(ConfigError, match="--where cannot compare column 'd'"):
            RowFilter("d is null", pa.schema({"d": kind}), "x")
