"""Spark and Laminar find the same files and partition columns, and agree on Spark's CSV."""

from functools import partial
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import InputError
from laminar.io.read.parquet import checksums
from tests.io.read import layouts
from tests.io.test_input_options import csv, read
from tests.seeds import seeds

pytestmark = pytest.mark.interop

FILES = [
    "_k=1/month=02/a.parquet",
    "_k=1/month=02/_b.parquet",
    "_k=1/month=02/.c.parquet",
    "_k=1/month=02/d.parquet._COPYING_",
    "_k=1/month=02/_temporary/0/e.parquet",
    "_k=a%2Fb/month=10/f.parquet",
    "_k=x/month=__HIVE_DEFAULT_PARTITION__/g.parquet",
    "_temporary/0/_k=1/month=3/h.parquet",
    ".staging/_k=1/month=3/i.parquet",
]


@pytest.mark.parametrize("inside", ["", "/_k=x", "/*/month=*", "/*/month=*/*.parquet"])
def test_same_rows_as_spark(spark, tmp_path, inside):
    root = tmp_path / "run=5" / "orders"
    for number, name in enumerate(FILES):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(pa.table({"id": [number]}), root / name)
    reader = spark.read.option("basePath", str(root)) if inside else spark.read
    expected = [row.asDict() for row in reader.parquet(f"{root}{inside}").sort("id").collect()]
    assert expected
    for scheme in ("", "file://"):
        assert read(f"{scheme}{root}{inside}", format="parquet")[0].to_pylist() == expected


@seeds(20, 150)
def test_rows_on_which_spark_and_duckdb_agree(spark, tmp_path, seed):
    folder = layouts.generate(tmp_path, seed, Random(seed))
    expected = layouts.comparable(spark.read.parquet(str(folder)).toArrow().to_pylist())
    assert layouts.duckdb_rows(folder) == expected
    assert layouts.laminar_rows(folder) == expected


def test_spark_refuses_a_folder_with_an_empty_value(spark, tmp_path):
    """The summary's note says so."""
    (tmp_path / "c=").mkdir()
    pq.write_table(pa.table({"id": [1]}), tmp_path / "c=" / "x.parquet")
    with pytest.raises(Exception, match=r"(?i)empty.partition.column.value"):
        spark.read.parquet(str(tmp_path)).collect()


def test_csv_with_sparks_backslash_escapes(spark, tmp_path):
    values = ['say "hi"', "a\\b", "c,\\", 'd\\"\ne']
    spark.createDataFrame(pa.table({"id": values})).write.csv(str(tmp_path / "t"), header=True)
    assert read(tmp_path / "t", **csv(escape="\\"))[0]["id"].to_pylist() == values


def test_sparks_page_checksums_are_verified(spark, tmp_path):
    rows = spark.range(50_000).selectExpr("id", "array(string(id % 7)) AS a", "null::int AS n")
    rows.write.option("compression", "none").parquet(str(tmp_path / "t"))
    (path,) = (tmp_path / "t").glob("*.parquet")
    checksums.verify(str(path), rows.columns)
    path.write_bytes(path.read_bytes().replace((45_678).to_bytes(8, "little"), bytes(8)))
    for check in (read, partial(checksums.verify, columns=["id"])):
        with pytest.raises(InputError, match="the file is damaged"):
            check(str(path))
