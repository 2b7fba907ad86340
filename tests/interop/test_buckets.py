"""Spark reads the output of ``--hash spark`` as a bucketed table."""

import json
import random
import re
import subprocess
import sys

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import run_shuffle
from laminar.partition.buckets import spark_hashes
from tests.partition.bucket_keys import ROWS, key_columns

pytestmark = pytest.mark.interop

SETTINGS = {
    "spark.sql.autoBroadcastJoinThreshold": "-1",
    "spark.sql.legacy.bucketedTableScan.outputOrdering": "true",
    "spark.sql.sources.bucketing.autoBucketedScan.enabled": "false",
    "spark.sql.timeType.enabled": "true",
}


@pytest.fixture
def sql(spark):
    for name, value in SETTINGS.items():
        spark.conf.set(name, value)
    yield lambda query: [tuple(row) for row in spark.sql(query).collect()]
    for name in SETTINGS:
        spark.conf.unset(name)


def test_hashes_and_buckets_equal_sparks_for_every_key_type(sql, tmp_path):
    keys = key_columns()
    rows = pa.table({"id": range(ROWS), **keys})
    options = {"hash": "spark", "partitions": 7, "workers": 1}
    sql(run_shuffle(rows, by=list(keys), out=tmp_path / "all_keys", **options).create_table)
    hashes = ", ".join(f"hash(`{name}`)" for name in keys)
    theirs = zip(*sql(f"select {hashes} from all_keys order by id"), strict=True)
    for (name, column), expected in zip(keys.items(), theirs, strict=True):
        assert spark_hashes([column]).tolist() == list(expected), name
    key = ", ".join(f"`{name}`" for name in keys)
    for bucket, file in sql(f"select pmod(hash({key}), 7), input_file_name() from all_keys"):
        assert file.endswith(f"_{bucket:05d}.c000.parquet")


def test_a_join_of_two_outputs_needs_no_exchange_and_no_sort(sql, tmp_path):
    engine = duckdb.connect()
    for name, rows in (("buyers", 300), ("sales", 2000)):
        keys = [f"é{n * 7 % 401}" if n % 50 else None for n in range(rows)]
        table = pa.table({"k": keys, "n": range(rows)})
        engine.register(name, table)
        pq.write_table(table, tmp_path / f"{name}.parquet", row_group_size=100)
        command = f"shuffle {name}.parquet --by k --sort-by k --hash spark --partitions 5 --json"
        printed = subprocess.check_output(
            [sys.executable, "-m", "laminar.cli", *command.split(), "--out", f"it's here/{name}"],
            cwd=tmp_path,
        )
        sql(json.loads(printed)["create_table"])
    query = "select buyers.n, sales.n from buyers full join sales on buyers.k = sales.k"
    ((plan,),) = sql(f"explain {query}")
    assert "SortMergeJoin" in plan
    assert "Exchange" not in plan
    assert "Sort [" not in plan
    assert sorted(sql(query), key=str) == sorted(engine.sql(query).fetchall(), key=str)


def test_a_lookup_reads_one_bucket_of_a_partitioned_table(sql, tmp_path):
    times = pa.array([n * 3600 * 10**9 for n in range(48)], pa.timestamp("ns"))
    summary = run_shuffle(
        pa.table({"a `key`": range(48), "ts": times}),
        by="a `key`",
        partition_by="date(ts) as day",
        file_bytes=50,
        hash="spark",
        partitions=4,
        workers=1,
        out=tmp_path / "by_day",
    )
    sql(summary.create_table)
    sql("msck repair table by_day")
    query = "select string(ts), string(day) from by_day where `a ``key``` = 30"
    assert "SelectedBucketsCount: 1 out of 4" in sql(f"explain {query}")[0][0]
    assert sql(query) == [("1970-01-02 06:00:00", "1970-01-02")]


@pytest.mark.parametrize("seed", [2, 6])
def test_names_and_paths_stay_text_in_create_table(sql, tmp_path, seed):
    rng = random.Random(seed)
    pieces = [*"`'\"\\$; é.,()[]{}*?%#:\n", "${spark.master}", "${env:HOME}", "--", "/*", "%41"]

    def text():
        return "".join(rng.sample(pieces, 4)) + "x"

    names = ["id", "a", "A", "${spark.master}", *(f"c{n}{text()}" for n in range(12))]
    rows = pa.table([[n] for n in range(len(names))], names=names)
    out = tmp_path / text().replace("/", "") / f"names{seed}"
    summary = run_shuffle(rows, by="id", out=out, hash="spark", partitions=1, workers=1)
    sql(summary.create_table)
    kept = [it for it in names if not any(f"omits column {it!r}" in n for n in summary.notes)]
    assert [row[0] for row in sql(f"show columns in names{seed}")] == kept
    assert sql(f"select * from names{seed}") == [tuple(map(names.index, kept))]
    assert {*names} - {*kept} <= {"a", "A", *(it for it in names if "${" in it)}


@pytest.mark.parametrize(
    ("table", "key", "value"),
    [("cased", "N", 7), ("undefined", "${x}", 7), ("defined", "${spark.master}", None)],
)
def test_spark_reads_a_key_as_the_warning_about_its_name_says(
    spark, sql, tmp_path, table, key, value
):
    rows = pa.table({"n": range(100, 120), key: range(20)})
    summary = run_shuffle(rows, by=key, out=tmp_path / table, hash="spark", partitions=4, workers=1)
    (setting,) = re.findall(r"set (spark\.[\w.]+)=(\w+)", "\n".join(summary.notes))
    spark.conf.set(*setting)
    try:
        sql(summary.create_table)
        assert sql(f"select * from {table} where n = 107") == [(107, value)]
        query = f"select * from {table} where `{key}` = 7"
        assert "SelectedBucketsCount: 1 out of 4" in sql(f"explain {query}")[0][0]
        assert sql(query) == ([(107, 7)] if value else [])
    finally:
        spark.conf.unset(setting[0])
