"""Each tool writes every type it has, with its defaults, and reads the same values back."""

import datetime as dt
import random
from decimal import Decimal

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow.parquet as pq
import pytest
from polars.testing import assert_frame_equal

import laminar
from laminar import flow
from laminar.errors import InputError
from tests.inputs.test_outputs import write_outputs
from tests.query.filters import incomplete_statistics

pytestmark = pytest.mark.interop

TEXT = ["", "\U0010ffff'\0/%", "a" * 5000, None]
FLOATS = [float("-inf"), float("nan"), -0.0, None]
TIMES = np.array(["0001", "9999-12-31T23:59:59.999999", "1582-10-10", "NaT"], "M8[us]").tolist()
DECIMALS = [Decimal("-" + "9" * 36 + ".99"), Decimal("9" * 36 + ".99"), Decimal("0.01"), None]
INTEGERS = [f"{sign}Int{bits}" for sign in ("", "U") for bits in (8, 16, 32, 64)]


def extremes(name):
    return [np.iinfo(name.lower()).min, np.iinfo(name.lower()).max, 0, None]


def outputs(source, folder):
    """The results of a shuffle, of a sorted and partitioned one, and of a stream job."""
    laminar.run_shuffle(source, by="id", out=folder / "flat", partitions=2, workers=2)
    yield folder / "flat"
    layout = {"partition_by": "part", "sort_by": "id desc", "partitions": 1, "workers": 1}
    laminar.run_shuffle(folder / "flat", by="id", out=folder / "folders", **layout)
    yield folder / "folders"
    job = flow.read(flow.files(source)).write(flow.parquet(folder / "stream"))
    flow.run(job, workers=1, store=folder / "state")
    yield folder / "stream"


POINT = "x'0101000000000000000000F03F0000000000000040'"
SPARK = [
    ("false", "true"),
    ("-128Y", "127Y"),
    ("-32768S", "32767S"),
    ("-2147483648", "2147483647"),
    ("-9223372036854775808L", "9223372036854775807L"),
    ("float('nan')", "float('-inf')"),
    ("4.9E-324D", "double('inf')"),
    *((f"-{'9' * digits}.9", f"{'9' * digits}.9") for digits in (8, 17, 37)),
    ("''", "'\U0010ffff'"),
    ("'a' collate utf8_lcase", "'A' collate utf8_lcase"),
    ("x''", "x'00ff'"),
    ("date'0001-01-01'", "date'9999-12-31'"),
    ("timestamp'0001-01-01'", "timestamp'9999-12-31 23:59:59.999999'"),
    ("timestamp_ntz'0001-01-01'", "timestamp_ntz'9999-12-31 23:59:59.999999'"),
    ("interval '-178956970-8' year to month", "interval '1-2' year to month"),
    ("interval '-1 2' day to hour", "interval '106751991 4' day to hour"),
    ("""parse_json('{"a":[1,2.5],"b":"x"}')""", """parse_json('{"b":true,"c":{"d":null}}')"""),
    ("parse_json('1')", "parse_json('2')"),
    (f"st_geomfromwkb({POINT})",) * 2,
    (f"st_geogfromwkb({POINT})",) * 2,
    ("null", "null"),
]


def spark_rows(frame):
    """Rows as text, because Python lacks several of the types."""
    frame = frame.select(sorted(frame.columns)).orderBy("id")
    return frame.schema, frame._jdf.showString(100, 0, True).replace(" ", "").splitlines()


def test_spark_types_round_trip(spark, tmp_path):
    from pyspark.ml.functions import array_to_vector

    columns = ["id", "int(id % 2) part", "array(double(id)) vector"]
    for n, (low, high) in enumerate(SPARK):
        value = f"case id when 0 then {low} when 1 then {high} end"
        columns += [f"{value} c{n}", f"if(id < 3, array(map(1, struct({value} x))), null) n{n}"]
    frame = spark.range(4).selectExpr(*columns).withColumn("vector", array_to_vector("vector"))
    frame.write.partitionBy("part").parquet(str(tmp_path / "in"))
    expected = spark_rows(spark.read.parquet(str(tmp_path / "in")))
    for out in outputs(tmp_path / "in", tmp_path):
        assert spark_rows(spark.read.parquet(str(out))) == expected, out


def test_spark_legacy_calendar(spark, tmp_path):
    frame = spark.sql("select 1 id, date'1000-01-01' d, array(timestamp'1000-01-01') t")
    modes = [f"spark.sql.parquet.{kind}RebaseModeInWrite" for kind in ("datetime", "int96")]
    frame.write.parquet(str(tmp_path / "new"))
    try:
        for mode in modes:
            spark.conf.set(mode, "LEGACY")
        frame.write.parquet(str(tmp_path / "old"))
    finally:
        for mode in modes:
            spark.conf.unset(mode)
    options = {"by": "id", "partitions": 1, "workers": 1}
    laminar.run_shuffle(tmp_path / "old", out=tmp_path / "out", **options)
    assert spark_rows(spark.read.parquet(str(tmp_path / "out")))[1] == spark_rows(frame)[1]
    with pytest.raises(InputError, match="'d' has values before 1900 in Spark's legacy calendar"):
        laminar.run_shuffle([tmp_path / "old", tmp_path / "new"], out=tmp_path / "both", **options)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.nightly) for n in range(1, 9))]
)
def test_the_statistics_and_indexes_of_spark_change_no_result(seed, spark, tmp_path):
    rng = random.Random(seed)
    rows = incomplete_statistics.generate_rows(rng)
    pq.write_table(rows, tmp_path / "rows.parquet")
    options = {
        "parquet.block.row.count.limit": incomplete_statistics.GROUP_ROWS,
        "parquet.page.row.count.limit": incomplete_statistics.PAGE_ROWS,
        "parquet.bloom.filter.enabled": True,
        "parquet.bloom.filter.max.bytes": 1024,
        "parquet.enable.dictionary": False,  # a dictionary would replace the Bloom filter
    }
    frame = spark.read.parquet(str(tmp_path / "rows.parquet")).coalesce(1)
    frame.write.options(**options).parquet(str(tmp_path / "t"))
    [path] = (tmp_path / "t").glob("*.parquet")
    assert pq.read_metadata(path).num_row_groups == incomplete_statistics.GROUPS
    incomplete_statistics.weaken_statistics(path, rng)
    assert list(incomplete_statistics.differences(rows, tmp_path / "t", rng)) == []


def test_duckdb_types_round_trip(tmp_path):
    with duckdb.connect() as db:
        db.sql(f"""
            copy (
                select *, row_number() over () id, (id % 2)::int part, '{{"a": 1}}'::json json,
                    interval '999 years 999 days 1.5 seconds' span, [span] spans,
                    [[int, null]]::int[2][1] fixed,
                    if(id = 1, {{'a': [1.5], 'b': uuid}}::variant, {{'b': date}}::variant) mixed
                from (
                    -- DuckDB cannot write the first two samples; for the third see the next test.
                    select columns(lambda c: c !~ 'interval|empty_struct|.*fixed.*')
                    from test_all_types()
                )
            ) to '{tmp_path}/in' (format parquet, partition_by part)
        """)

        def rows(folder):
            found = db.sql(f"select * exclude part, part::int part from '{folder}/**/*.parquet'")
            text = found.order("id").select("columns(*)::varchar").fetchall()
            return list(zip(found.columns, map(str, found.types), *text, strict=True))

        for out in outputs(tmp_path / "in", tmp_path):
            assert rows(out) == rows(tmp_path / "in"), out


def test_null_fixed_size_arrays_of_duckdb_are_refused(tmp_path):
    rows = duckdb.sql("select range id, unnest([null, [1, 2], [3, 4]]::int[2][]) a from range(9)")
    rows.to_parquet(f"{tmp_path}/in.parquet")
    with pytest.raises(InputError, match="cast that column to a LIST"):
        laminar.run_shuffle(tmp_path / "in.parquet", by="id", out=tmp_path / "out", workers=1)


def pandas_frame():
    nanos = pd.Series([pd.Timestamp.min, pd.Timestamp.max, pd.Timestamp(1), pd.NaT])
    columns = {
        "id": range(4),
        "part": np.array([0, 0, 1, 1], "int32"),
        **{name: pd.array(extremes(name), name) for name in INTEGERS},
        **{name.lower(): np.array([*extremes(name)[:3], 1], name.lower()) for name in INTEGERS},
        **{name: pd.Series(FLOATS, dtype=name) for name in ("float16", "float32", "Float64")},
        **{name: pd.array(TEXT, name) for name in ("str", "string", "large_string[pyarrow]")},
        **{unit: np.array(TIMES, f"datetime64[{unit}]") for unit in ("s", "ms", "us")},
        "bool": [True, False] * 2,
        "boolean": pd.array([True, None] * 2),
        "arrow": pd.array(extremes("Int8"), "int8[pyarrow]"),
        "bytes": [b"", b"\0\xff", b"a", None],
        "decimal": DECIMALS,
        "ns": nanos,
        "zoned": pd.date_range("2024-03-31", periods=4, freq="h", tz="Europe/Berlin"),
        "zoned_s": pd.date_range("2024-03-31", periods=4, tz="Asia/Tokyo", unit="s"),
        "date": [dt.date.min, dt.date.max] * 2,
        "time": [dt.time.min, dt.time.max] * 2,
        "timedelta": [pd.Timedelta.min, pd.Timedelta.max, pd.Timedelta(0), pd.NaT],
        "period": pd.period_range("0001-01", periods=4, freq="M"),
        "interval": pd.interval_range(0, 4),
        "category": pd.Categorical(["b", "a", None, "b"]),
        "ordered": pd.Categorical(["low", "high", None, "low"], ["low", "unused", "high"], True),
        "codes": pd.Categorical([3, 1, 2, 3]),
        "list": [[1, 2], [], None, [3]],
        "dict": [{"a": 1, "b": "x"}, None] * 2,
        "none": None,
    }
    return pd.DataFrame(columns).set_axis(pd.RangeIndex(100, 92, -2, name="row"))


def test_pandas_types_round_trip(tmp_path):
    frame = pandas_frame()
    frame.attrs["unit"] = "m"
    (tmp_path / "in").mkdir()
    frame[:2].to_parquet(tmp_path / "in/0.parquet")
    frame[2:].to_parquet(tmp_path / "in/1.parquet")
    frame.to_parquet(tmp_path / "whole.parquet")
    expected = pd.read_parquet(tmp_path / "whole.parquet")
    laminar.run_shuffle(frame, by="id", out=tmp_path / "direct", partitions=8, workers=1)
    for out in (*outputs(tmp_path / "in", tmp_path), tmp_path / "direct"):
        found = pd.read_parquet(out).astype({"part": "int32"}).sort_values("id")
        pd.testing.assert_frame_equal(
            found[frame.columns], expected, check_exact=True, obj=out.name
        )
        assert found.attrs == {"unit": "m"}


def test_pandas_partitioned_with_a_multi_index(tmp_path):
    frame = pandas_frame().set_index(["zoned", "category"])
    frame.to_parquet(tmp_path / "in", partition_cols=["part"])
    options = {"by": "id", "partition_by": "part", "partitions": 2, "workers": 1}
    laminar.run_shuffle(tmp_path / "in", out=tmp_path / "out", **options)
    found, expected = (pd.read_parquet(tmp_path / name).sort_values("id") for name in ("out", "in"))
    pd.testing.assert_frame_equal(found, expected, check_exact=True)


def polars_frame():
    ticks = pl.Series([-(2**63) + 1, 2**63 - 1, 0, None])
    columns = [
        *(pl.Series(extremes(name), dtype=getattr(pl, name)) for name in INTEGERS),
        *(pl.Series(FLOATS, dtype=kind) for kind in (pl.Float16, pl.Float32, pl.Float64)),
        *(pl.Series(TEXT).cast(kind) for kind in (pl.String, pl.Binary, pl.Categorical)),
        *(pl.Series(TIMES).cast(kind) for kind in (pl.Date, pl.Time, pl.Datetime("ms"))),
        *(ticks.cast(kind) for kind in (pl.Datetime("ns"), pl.Duration("ms"), pl.Duration("ns"))),
        pl.Series(TIMES).cast(pl.Datetime("us", "Asia/Tokyo")),
        pl.Series(["high", "low", "mid", None], dtype=pl.Enum(["low", "mid", "unused", "high"])),
        pl.Series([True, False, True, None]),
        pl.Series(DECIMALS),
        pl.Series([None] * 4),
    ]
    frame = pl.DataFrame({f"c{n}": column for n, column in enumerate(columns)})
    return frame.with_columns(
        id=pl.int_range(4),
        part=pl.int_range(4) % 2,
        nested=pl.when(pl.int_range(4) != 2).then(pl.concat_list(pl.struct(pl.all()))),
        array=pl.Series([[1, None], [2, 3], None, [4, 5]], dtype=pl.Array(pl.Int8, 2)),
    )


def test_polars_types_round_trip(tmp_path):
    frame = polars_frame()
    frame.write_parquet(tmp_path / "in", partition_by="part")
    laminar.run_shuffle(frame, by="id", out=tmp_path / "direct", partitions=8, workers=1)
    for out in (*outputs(tmp_path / "in", tmp_path), tmp_path / "direct"):
        found = pl.read_parquet(out / "**/*.parquet", hive_partitioning=True).sort("id")
        assert_frame_equal(found, frame, check_column_order=False, check_exact=True)


def test_arrow_files_round_trip(tmp_path):
    options = {"by": "id", "partitions": 1, "workers": 1, "output_format": "arrow"}
    pandas_frame().to_feather(tmp_path / "pandas.feather", chunksize=1)
    laminar.run_shuffle(tmp_path / "pandas.feather", out=tmp_path / "pandas", **options)
    found = pd.read_feather(*tmp_path.glob("pandas/*.arrow")).sort_values("id")
    pd.testing.assert_frame_equal(found, pd.read_feather(tmp_path / "pandas.feather"))
    for n, half in enumerate(polars_frame().iter_slices(2)):
        half.write_ipc(tmp_path / f"{n}.arrow")
    laminar.run_shuffle(tmp_path / "*.arrow", out=tmp_path / "polars", **options)
    assert_frame_equal(pl.read_ipc(tmp_path / "polars/*.arrow").sort("id"), polars_frame())


def test_spark_reads_each_output_by_its_folder_name(spark, tmp_path):
    for out in write_outputs(tmp_path):
        found = spark.read.parquet(str(out)).select("id", "p").collect()
        assert sorted(map(tuple, found)) == [(n, n % 2) for n in range(6)], out
