"""INT96, categories and logical types keep their values."""

import json
import random

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import ColumnTypeError, InputError
from laminar.io.dialects import spark
from tests.io.copying import copy

INT96 = {"use_deprecated_int96_timestamps": True, "store_schema": False}
YEAR_1, YEAR_9999 = -62135596800 * 10**6, 253402300800 * 10**6 - 1
MICROS, NANOS = pa.timestamp("us", "UTC"), pa.timestamp("ns", "UTC")


def test_int96_keeps_its_range_or_its_precision(add, source, out):
    nested = pa.map_(pa.string(), pa.list_(pa.struct({"t": MICROS})))
    columns = {
        "far": pa.array([YEAR_1, YEAR_9999], MICROS),
        "nested": pa.array([{"a": [{"t": YEAR_9999}, None]}, None], nested),
        "fine": pa.array([[-1], None], pa.list_(NANOS)),
    }
    add(columns, **INT96)
    assert "'fine.element': INT96 keeps its nanoseconds" in copy(source, out)
    assert pq.read_table(out).drop_columns("id") == pa.table(columns)


def test_nanoseconds_after_the_sample_are_not_truncated(add, source, out):
    add({"t": pa.array([0, 1], NANOS)}, row_group_size=1, **INT96)
    with pytest.raises(ColumnTypeError, match="'t' has nanoseconds"):
        copy(source, out)
    copy(source, out, whole=True)
    assert pq.read_table(out)["t"].cast(pa.int64()).to_pylist() == [0, 1]
    add({"t": pa.array([YEAR_9999], MICROS)}, **INT96)
    with pytest.raises(InputError, match=r"1\.parquet: column 't'.*out of bounds"):
        copy(source, out, whole=True)


def test_int96_adopts_the_zone_of_other_files(add, source, out):
    times = pa.array([YEAR_9999], pa.timestamp("us"))
    add({"t": times}, **INT96)
    add({"t": times})
    copy(source, out)
    assert pq.read_table(out)["t"] == pa.chunked_array([times, times])


def test_calendars_mix_unless_they_disagree_on_a_value(add, source, out):
    add({"d": pa.array([-200_000], pa.date32())}, {spark.VERSION: "4.0.0"})
    add({"d": pa.array([0], pa.date32())}, {spark.VERSION: "2.4.8"})
    copy(source, out)
    assert pq.read_table(out).schema.metadata == {spark.VERSION: b"4.0.0"}
    add({"d": pa.array([-200_000], pa.date32())}, {spark.VERSION: "2.4.8"})
    with pytest.raises(InputError, match=r"2\.parquet: column 'd' .* legacy calendar"):
        copy(source, out)


@pytest.mark.parametrize("folder", ["d", "year(d) as y"])
def test_a_legacy_date_is_refused_as_a_partition_value(add, source, out, folder):
    add({"d": pa.array([-200_000], pa.date32()), "n": [1]}, {spark.VERSION: "2.4.8"})
    with pytest.raises(InputError, match=r"column 'd' .* legacy calendar"):
        copy(source, out, partition_by=(folder,))
    copy(source, out, partition_by=("n",))
    assert spark.JULIAN in pq.read_schema(out / "n=1/0.parquet").metadata


def categorical(names, ordered=False):
    indices = pa.array(range(len(names)), pa.int8())
    return pa.DictionaryArray.from_arrays(indices, names, ordered=ordered)


@pytest.mark.parametrize("output_format", ["parquet", "arrow"])
def test_indices_are_widened_only_where_they_overflow(add, source, out, output_format):
    names = [str(number) for number in range(200)]
    for half in (names[:100], names[100:]):
        own = categorical(half)
        add(
            {
                "own": own,
                "list": pa.ListArray.from_arrays(range(101), own),
                "same": categorical(names[:100]),
            }
        )
    copy(source, out, output_format=output_format)
    found = (
        pq.read_table(out)
        if output_format == "parquet"
        else pa.ipc.open_file(out / "0.arrow").read_all()
    )
    assert found["own"].to_pylist() == names
    assert found["list"].to_pylist() == [[name] for name in names]
    assert found["same"].type.index_type == pa.int8()


@pytest.mark.parametrize("other", [["low", "mid", "high"], ["high", "low"]], ids=str)
def test_differing_ordered_categories_are_refused(add, source, out, other):
    add({"c": categorical(["low", "high"], True)})
    add({"c": categorical(other, True)})
    with pytest.raises(InputError, match="no common order"):
        copy(source, out)


def test_a_polars_enum_sorts_in_its_declared_order(source, out):
    order = ["lów;", "mid", "high"]
    for name in order:
        column = pl.Series([name], dtype=pl.Enum(order))
        pl.DataFrame({"id": 1, "c": column}).write_parquet(source / f"{name}.parquet")
    copy(source, out, sort_by=("c",))
    assert pl.read_parquet(out)["c"].to_list() == order


def test_a_duckdb_enum_with_unused_values_is_preserved(source, out):
    rows = duckdb.sql("select 1 id, unnest(['c', 'd', 'e'])::enum('a', 'b', 'c', 'd', 'e') x")
    rows.to_parquet(f"{source}/0.parquet")
    copy(source, out)
    assert pq.read_table(out)["x"].to_pylist() == ["c", "d", "e"]


def test_128_bit_integers_are_refused_with_a_remedy(source, out):
    pl.DataFrame({"id": pl.Series([1], dtype=pl.Int128)}).write_parquet(source / "0.parquet")
    with pytest.raises(InputError, match=r"128-bit integer column.*Decimal"):
        copy(source, out)


def test_logical_types_are_restored(add, source, out):
    query = "select 1 id, [interval 13 month] i, '01:00:00+00'::timetz t, {'a': 1}::variant v"
    duckdb.sql(f"copy ({query}) to '{source}/0.parquet'")
    copy(source, out)
    found, expected = duckdb.sql(f"from '{out}/0.parquet'"), duckdb.sql(query)
    assert (found.types, found.fetchall()) == (expected.types, expected.fetchall())
    assert "'v': VARIANT becomes its storage" in copy(source, out / "a", output_format="arrow")
    add({"t": pa.array([1], pa.time64("us"))})
    with pytest.raises(InputError, match="column 't' has different Parquet logical types"):
        copy(source, out, select=("id", "t"))


def document(rng, depth):
    if not depth or rng.random() < 0.2:
        return rng.choice([None, True, False, -1, -(2**40), 1.5, "", "é" * 200])
    if rng.random() < 0.3:
        return [document(rng, depth - 1) for _ in range(rng.randrange(3))]
    return {key: document(rng, depth - 1) for key in rng.sample("abcdé", rng.randrange(5))}


@pytest.mark.slow
def test_differently_shredded_variants_read_back_equal(source, out):
    rng = random.Random(1)
    files = [[document(rng, 3) for _ in range(20)] for _ in range(8)]
    files.append([{str(n): -n for n in range(300)}, {"1": [-1] * 300}])
    for n, documents in enumerate(files):
        rows = duckdb.from_arrow(pa.table({"text": list(map(json.dumps, documents))}))
        rows.select("1 id, text::json::variant v").to_parquet(f"{source}/{n}.parquet")
    typed = (
        "[-1::tinyint], 2::smallint, 3::int, 1.5::float, -1.5, -1234567890.5, -1.5::decimal(30,1)"
    )
    typed += ", date '9999-12-31', time '01:02', timestamp '0001-01-01', 'a'::blob, uuid()"
    fields = ", ".join(f"f{n}: {value}" for n, value in enumerate(typed.split(", ")))
    duckdb.sql(f"select 1 id, {{{fields}}}::variant v").to_parquet(f"{source}/9.parquet")
    assert "it is unshredded" in copy(source, out)
    found, expected = (duckdb.sql(f"from '{it}/*.parquet'").fetchall() for it in (out, source))
    assert found == expected
