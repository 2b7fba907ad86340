"""Every type as a key and as a partition column of a Delta table, read back by ``deltalake``."""

import uuid
from datetime import date, datetime
from decimal import Decimal

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.errors import LaminarError, OutputError
from tests.flow.staging.targets import on, run

pytestmark = [on("delta"), pytest.mark.slow]

MICROSECONDS = [-1_000_001, 1_735_787_045_678_901]
ENDS = list(map(datetime.fromisoformat, ["0001-01-01", "9999-12-31 23:59:59.999999"]))
PARTITIONING = {
    "boolean": pa.array([True, False]),
    "int8": pa.array([-128, 127], pa.int8()),
    "uint32": pa.array([0, 2**32 - 1], pa.uint32()),
    "int64": pa.array([-(2**63), 2**63 - 1]),
    "uint64": pa.array([0, 2**63 - 1], pa.uint64()),
    "decimal": pa.array([Decimal("-0.05"), Decimal("123456789012345678901.10")]),
    "tiny decimal": pa.array([Decimal("1e-10"), Decimal(0)], pa.decimal256(20, 10)),
    "text": pa.array(["a b/c%20=é+:?#\n", " a ", "null", "__HIVE_DEFAULT_PARTITION__", ".."]),
    "large text": pa.array(["a", "A"], pa.large_string()),
    "category": pa.array(["a", "b"]).dictionary_encode(),
    "date32": pa.array([end.date() for end in ENDS]),
    "date64": pa.array([date(1969, 12, 31), date(2025, 1, 2)], pa.date64()),
    "seconds": pa.array([-5, 1_735_787_045], pa.timestamp("s")),
    "microseconds": pa.array(ENDS),
    "zoned": pa.array(MICROSECONDS, pa.timestamp("us", "Asia/Tokyo")),
    "nanoseconds": pa.array([1000 * it for it in MICROSECONDS], pa.timestamp("ns", "UTC")),
}
FLOATS = {
    "float32": pa.array([0.1, float("inf")], pa.float32()),
    "float64": pa.array([0.1 + 0.2, -1e30]),
}
BINARY = {
    "binary": pa.array([b"a", b"\xff\0"]),
    "large binary": pa.array([b"a", b"\\"], pa.large_binary()),
    "binary view": pa.array([b"a", b""], pa.binary_view()),
    "fixed binary": pa.array([b"ab", b"cd"], pa.binary(2)),
    "uuid": pa.array([uuid.UUID(int=2**127).bytes, b"abcdefghijklmnop"], pa.uuid()),
}
ALL = PARTITIONING | FLOATS | BINARY


def numbered(values, label):
    return pa.record_batch({"n": range(len(values)), "p": values, "v": [label] * len(values)})


def expected(values, label):
    """Delta has no type for a UUID, and its timestamps have microseconds."""
    if pa.types.is_timestamp(values.type):
        values = values.cast(pa.timestamp("us", values.type.tz))
    items = getattr(values, "storage", values).to_pylist()
    return [(number, value, label) for number, value in enumerate(items)]


def upsert_twice(staging, values):
    staging.write(numbered(values, 0))
    for position in range(len(values)):
        staging.write(numbered(values, 1).slice(position, 1))


def append_as_a_stream(target, rows, folder, names):
    stream = flow.read(flow.batches(lambda start: [rows][start:]))
    run(stream.write(target.sink(partition_by=names)), folder)


def append_as_a_batch(target, rows, folder, names):
    pq.write_table(pa.table(rows), folder / "rows.parquet")
    options = {"table": f"delta:{target.path}", "partition_by": names, "workers": 1}
    laminar.run_shuffle(folder / "rows.parquet", out=target.path / "1", by="n", **options)


@pytest.mark.parametrize("kind", ALL)
def test_a_key_is_stored_once_and_unchanged(target, staging, kind):
    upsert_twice(staging(key="p"), ALL[kind])
    assert target.rows() == expected(ALL[kind], 1)


@pytest.mark.parametrize("kind", PARTITIONING | FLOATS)
def test_a_key_that_is_the_partition_is_stored_once_and_unchanged(target, staging, kind):
    if kind in FLOATS:  # only another writer creates such a table
        deltalake.DeltaTable.create(target.path, numbered(ALL[kind], 0).schema, partition_by="p")
    upsert_twice(staging(key="p", partition_by="p"), ALL[kind])
    assert target.rows() == expected(ALL[kind], 1)


@pytest.mark.parametrize("append", [append_as_a_stream, append_as_a_batch])
def test_appended_partition_values_are_unchanged(target, tmp_path, append):
    """One table is partitioned by all types, in folders that are as many levels deep."""
    columns = {name.replace(" ", "_"): values[:2] for name, values in PARTITIONING.items()}
    append(target, pa.record_batch({"n": [0, 1], **columns}), tmp_path, list(columns))
    values = [[row[1] for row in expected(column, 0)] for column in columns.values()]
    assert target.rows() == list(zip([0, 1], *values, strict=True))


@pytest.mark.parametrize("kind", BINARY)
def test_a_binary_partition_column_is_refused_before_the_table_is_created(target, staging, kind):
    staging = staging(key="n", partition_by="p")
    with pytest.raises(LaminarError, match="column 'p'"):
        staging.write(numbered(BINARY[kind], 0))
    upsert_twice(staging, text := pa.array(["61", "ff00"]))
    assert target.rows() == expected(text, 1)


@pytest.mark.parametrize("append", [append_as_a_stream, append_as_a_batch])
def test_no_writer_creates_a_table_that_is_partitioned_by_a_uuid(target, tmp_path, append):
    with pytest.raises(LaminarError, match="cannot keep binary values or UUIDs"):
        append(target, numbered(BINARY["uuid"], 0), tmp_path, ["p"])
    assert not deltalake.DeltaTable.is_deltatable(str(target.path))


def test_an_existing_binary_partition_column_is_refused_by_the_plan(target, staging):
    schema = numbered(BINARY["binary"], 0).schema
    deltalake.DeltaTable.create(target.path, schema, partition_by="p")
    with pytest.raises(OutputError, match="cannot keep binary values"):
        staging(key="n")


def test_a_stream_appends_no_empty_partition_value_as_null(target, tmp_path):
    with pytest.raises(LaminarError, match=r"column 'p' .* empty text"):
        append_as_a_stream(target, numbered(pa.array(["a", ""]), 0), tmp_path, ["p"])
    append_as_a_stream(target, numbered(values := pa.array(["a", None]), 0), tmp_path, ["p"])
    assert target.rows() == expected(values, 0)
