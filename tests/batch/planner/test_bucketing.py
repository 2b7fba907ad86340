"""--hash and derived columns, from the plan to the files."""

from datetime import UTC, date, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.transforms import BucketTransform
from pyiceberg.types import LongType

from laminar import run_shuffle
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import LaminarError, OutputError
from laminar.io.naming import hash_of, numbered, part_name, partition_of
from laminar.io.output_options import OutputOptions

TIMES = [datetime(2025, 12, 31, 23, 30, tzinfo=UTC), datetime(1969, 12, 31, 5, tzinfo=UTC), None]


@pytest.fixture
def source(tmp_path):
    times = pa.array(TIMES * 10, pa.timestamp("ns", "Europe/Berlin"))
    pq.write_table(pa.table({"id": range(30), "ts": times}), tmp_path / "in.parquet")
    return str(tmp_path / "in.parquet")


@pytest.mark.slow
def test_iceberg_buckets_in_derived_folders_and_append(source, tmp_path):
    options = {"by": "id", "out": tmp_path / "out", "partitions": 3, "workers": 1}
    options |= {"partition_by": "date(ts) as day", "select": ["id"], "where": "id >= 3"}
    run_shuffle(source, hash="iceberg", **options)
    bucket = BucketTransform(3).transform(LongType())
    days = ["day=2026-01-01", "day=1969-12-31", "day=__HIVE_DEFAULT_PARTITION__"]
    assert sorted(
        (*row.values(), path.parent.name, partition_of(path.name))
        for path in tmp_path.glob("out/*/*")
        for row in pq.ParquetFile(path).read().to_pylist()
    ) == [(key, days[key % 3], bucket(key)) for key in range(3, 30)]
    assert run_shuffle(source, hash="iceberg", append=True, dry_run=True, **options).files == 1
    for other in ("laminar", "spark"):
        with pytest.raises(OutputError, match=f'written with hash="iceberg", not {other}'):
            run_shuffle(source, hash=other, append=True, dry_run=True, **options)


@pytest.mark.parametrize(
    ("function", "values"),
    [
        ("DATE", [date(2026, 1, 1), date(1969, 12, 31)]),
        ("year", [2026, 1969]),
        ("month", [1, 12]),
        ("day", [1, 31]),
        ("hour", [0, 6]),
    ],
)
def test_derived_values_follow_the_time_zone_of_the_column(source, function, values):
    writing = OutputOptions(partition_by=(f'{function}("ts") AS x',))
    spec = JobSpec(inputs=(source,), out="/out", writing=writing)
    plan = make_plan(spec)
    (batch,) = SplitReader(spec, plan.layout).batches(plan.splits[0])
    assert batch.schema.names == ["id", "ts", "x"]
    assert batch["x"].to_pylist() == [*values, None] * 10


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"partition_by": "week(ts) as w"}, "one of date, year"),
        ({"partition_by": "date(id) as d"}, "requires a timestamp or a date, but 'id' is int64"),
        ({"partition_by": "date(nope) as d"}, "no column 'nope'"),
        ({"partition_by": "date(ts) as id"}, "already has this column"),
        ({"partition_by": "id", "hash": "spark"}, "cannot bucket by the `partition_by` column"),
    ],
)
def test_invalid_requests_are_refused(source, tmp_path, options, why):
    with pytest.raises(LaminarError, match=why):
        run_shuffle(source, out=tmp_path / "out", dry_run=True, **options)


def test_create_table_declares_only_the_order_that_spark_assumes(source):
    writing = OutputOptions(sort_by=("id", "ts desc"))
    spec = JobSpec(inputs=(source,), by=("id",), out="/it's", writing=writing, hash="spark")
    assert [key.nulls_first for key in spec.writing.order] == [True, False]
    assert make_plan(spec).create_table.splitlines() == [
        "CREATE TABLE `it_s` (`id` BIGINT, `ts` TIMESTAMP_LTZ)",
        "USING parquet",
        "CLUSTERED BY (`id`)",
        "SORTED BY (`id`)",
        "INTO 16 BUCKETS",
        r"LOCATION 'file:/it\'s'",
    ]


@pytest.mark.parametrize("name", ["laminar", "spark", "iceberg"])
def test_file_names_encode_the_partition_and_the_hash(name):
    file = numbered(part_name(7, "1a2b", "parquet", name), 3)
    assert (partition_of(file), hash_of(file)) == (7, name)


@pytest.mark.slow
def test_an_append_keeps_the_order_that_create_table_declared(tmp_path):
    out, options = tmp_path / "out", {"by": "id", "hash": "spark", "partitions": 1, "workers": 1}
    options |= {"out": out, "partition_by": "day"}
    first = pa.table({"s": [{"a": 1, "b": 1}], "id": [1], "n": [1], "day": [1]})
    assert (
        "SORTED BY (`id`)" in run_shuffle(first, sort_by=["id", "n desc"], **options).create_table
    )
    more = pa.table(
        {"s": [None] * 3, "id": [5, None, 3], "n": [1, 2, 3], "day": [2] * 3}, first.schema
    )
    for order in ("n", "id desc", "id nulls last"):
        with pytest.raises(OutputError, match="buckets are sorted by id"):
            run_shuffle(more, append=True, sort_by=order, dry_run=True, **options)
    run_shuffle(more, append=True, sort_by=["day", "id", "n"], dry_run=True, **options)
    run_shuffle(more, append=True, **options)
    assert pq.read_table(out / "day=2")["id"].to_pylist() == [None, 3, 5]


@pytest.mark.parametrize(
    ("out", "location"),
    [
        ("S3://key:secret@lake/a%20b%25/?region=r", "s3a://lake/a b%"),
        ("abfss://raw:key@shop.dfs.core.windows.net/x", "abfss://raw@shop.dfs.core.windows.net/x"),
        ("az://raw/x", "abfss://raw@shop.dfs.core.windows.net/x"),
    ],
)
def test_create_table_names_a_bucket_as_hadoop_does(source, out, location, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "shop")
    plan = make_plan(JobSpec(inputs=(source,), by=("id",), out=out, hash="spark"))
    assert plan.create_table.endswith(f"LOCATION '{location}'")
