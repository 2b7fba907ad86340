"""Sorting each range with an engine, and concatenating them, gives that engine's whole sort."""

import itertools
import math
import random
from decimal import Decimal

import datafusion
import duckdb
import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar.errors import PartitionerMismatchError
from laminar.partition.fingerprint import fingerprint
from laminar.partition.range_partitioner import RangePartitioner, range_names

FLOATS = [-math.inf, -1.5, -0.0, 0.0, 1.5, math.inf, math.nan]
TEXTS = ["", "A", "a", "a\0", "same prefix 1", "same prefix 2", "é", "\uffff", "😀"]
TICKS = [-86_400_000, 0, 86_400_000]
DECIMALS = [Decimal(text) for text in ("-9.5", "0", "0.25", "7")]
KEYS = {
    pa.bool_(): [False, True],
    pa.int8(): [-128, -1, 0, 127],
    pa.int64(): [-(2**63), -1, 0, 2**63 - 1],
    pa.uint32(): [0, 1, 2**32 - 1],
    pa.uint64(): [0, 2**63, 2**64 - 1],
    pa.float32(): FLOATS,
    pa.float64(): FLOATS,
    pa.decimal64(9, 2): DECIMALS,
    pa.decimal128(30, 2): DECIMALS,
    pa.date32(): [-1, 0, 20_000],
    pa.date64(): TICKS,
    pa.time32("ms"): [0, 1, 86_399_999],
    pa.time64("us"): [0, 1, 86_399_999_999],
    pa.timestamp("ns"): TICKS,
    pa.timestamp("us", "Europe/Paris"): TICKS,
    pa.duration("us"): TICKS,
    pa.string(): TEXTS,
    pa.large_string(): TEXTS,
    pa.string_view(): TEXTS,
    pa.dictionary(pa.int32(), pa.string()): TEXTS,
    pa.binary(): [b"", b"\0", b"\x7f", b"\x80", b"\xff\0"],
    pa.binary(2): [b"\0\0", b"\x7f\xff", b"\x80\0"],
    pa.null(): [None],
}
ORDERS = list(itertools.product(["ascending", "descending"], ["at_start", "at_end"]))


def order_by(by, nulls):
    words = {"ascending": "asc", "descending": "desc", "at_start": "first", "at_end": "last"}
    return ", ".join(f"{name} {words[by[name]]} nulls {words[nulls[name]]}" for name in by)


def with_duckdb(rows, by, nulls):
    ordered = duckdb.from_arrow(rows).order(f"{order_by(by, nulls)}, n")
    return [n for (n,) in ordered.select("n").fetchall()]


def with_polars(rows, by, nulls):
    descending = [by[name] == "descending" for name in by]
    nulls_last = [nulls[name] == "at_end" for name in by]
    frame = pl.from_arrow(rows).sort(
        [*by, "n"], descending=[*descending, False], nulls_last=[*nulls_last, True]
    )
    return frame["n"].to_list()


def with_datafusion(rows, by, nulls):
    context = datafusion.SessionContext()
    context.from_arrow(rows, "t")
    query = f"select n from t order by {order_by(by, nulls)}, n"
    return context.sql(query).to_arrow_table()["n"].to_pylist()


ENGINES = [with_duckdb, with_polars, with_datafusion]


def generated(kinds, rng, rows=60):
    columns = {
        name: pa.array(rng.choices([None, *KEYS[kind]], k=rows), kind)
        for name, kind in zip("abc", kinds, strict=False)
    }
    return pa.record_batch({**columns, "n": range(rows)})


def check(sort, rows, orders, rng):
    by = {name: order for name, (order, _) in zip("abc", orders, strict=False)}
    nulls = {name: place for name, (_, place) in zip("abc", orders, strict=False)}
    sample = rows.slice(0, rng.choice([0, 5, 30, 60]))
    ranges = RangePartitioner.from_sample([sample], by, range_names(6), nulls=nulls)
    parts = [pa.table(part) for _, part in sorted(ranges.split(rows), key=lambda it: it[0])]
    found = [n for part in parts for n in sort(part, by, nulls)]
    assert found == sort(pa.table(rows), by, nulls), (rows.schema.types, orders)


@pytest.mark.slow
@pytest.mark.parametrize("sort", ENGINES)
@pytest.mark.parametrize("kind", KEYS, ids=str)
def test_each_key_type_in_each_order(sort, kind):
    rng = random.Random(str(kind))
    for order in ORDERS:
        check(sort, generated([kind], rng), [order], rng)
        check(sort, generated([kind, pa.int8()], rng), [order, rng.choice(ORDERS)], rng)


@pytest.mark.parametrize("sort", ENGINES)
def test_floats_among_several_keys(sort):
    rng = random.Random(1)
    for _ in range(12):
        kinds = rng.choices([pa.float64(), pa.float64(), pa.string(), pa.int8()], k=3)
        check(sort, generated(kinds, rng), rng.choices(ORDERS, k=3), rng)


@pytest.mark.parametrize(
    "key", [{"a": "ascending", "b": "descending"}, {0: "ascending", 1: "descending"}]
)
def test_a_shuffle_takes_a_null_order_for_each_column(key, tmp_path):
    rows = pa.table(generated([pa.int8(), pa.float64()], random.Random(2)))
    by, nulls = {"a": "ascending", "b": "descending"}, {"a": "at_end", "b": "at_start"}
    boundaries = laminar.range_boundaries(rows, by, 7, nulls=nulls)
    options = {"by": key, "boundaries": boundaries, "nulls": {list(key)[1]: "at_start"}}
    output = laminar.write_shuffle("sort", rows, store=tmp_path, **options)
    parts = [laminar.read_shuffle(output, number).read_all() for number in range(7)]
    found = [n for part in parts for n in with_duckdb(part, by, nulls)]
    assert found == with_duckdb(rows, by, nulls)
    other = laminar.write_shuffle("sort", rows, store=tmp_path, by=key, boundaries=boundaries[:0])
    with pytest.raises(PartitionerMismatchError):
        output.check_copartitioned(other)


@pytest.mark.parametrize(("order", "nulls"), ORDERS)
@pytest.mark.parametrize("keys", [[1], [1.0], [1, 1.0], [1.0, 1]], ids=str)
def test_ranges_agree_with_those_of_0_7_0_only_if_they_place_rows_alike(keys, order, nulls):
    boundaries = pa.table({str(number): [key] for number, key in enumerate(keys)})
    by = dict.fromkeys(boundaries.column_names, order)
    ranges = RangePartitioner(by, ["a", "b"], boundaries, nulls=nulls)
    stored = ", ".join([*by.values(), f"nulls {nulls}"])
    nan_was_largest = (order, nulls) in [("ascending", "at_end"), ("descending", "at_start")]
    is_alike = float not in map(type, keys[:-1]) and (type(keys[-1]) is int or nan_was_largest)
    assert (fingerprint(ranges)["sort order"] == stored) == is_alike
