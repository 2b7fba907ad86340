"""Tables that deltalake and pyiceberg wrote, through Laminar into tables that they read."""

import uuid
from decimal import Decimal

import duckdb
import polars as pl
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

import laminar
from laminar import flow
from tests.iceberg_catalog import catalog

__all__ = ["catalog"]

pytestmark = pytest.mark.interop

MICROS = [-62135596800 * 10**6, 253402300800 * 10**6 - 1]
COMMON = {
    "bool": (pa.bool_(), [False, True]),
    "int": (pa.int32(), [-(2**31), 2**31 - 1]),
    "long": (pa.int64(), [-(2**63), 2**63 - 1]),
    "float": (pa.float32(), [float("-inf"), 0.1]),
    "double": (pa.float64(), [5e-324, float("nan")]),
    "short_decimal": (pa.decimal128(9, 2), [Decimal("0.01"), Decimal("9999999.99")]),
    "decimal": (pa.decimal128(38, 0), [1 - 10**38, 10**38 - 1]),
    "text": (pa.string(), ["a /%=+#?:", "\U0010ffff" * 17]),
    "bytes": (pa.binary(), [b"", b"\xff" * 40]),
    "day": (pa.date32(), [-719162, 2932896]),
    "local": (pa.timestamp("us"), MICROS),
    "instant": (pa.timestamp("us", "UTC"), MICROS),
}
OPTIONS = {"by": "id", "partitions": 2, "workers": 1}


def wide(types):
    columns = {name: pa.array([*values, None], kind) for name, (kind, values) in types.items()}
    struct = pa.record_batch(columns).to_struct_array()
    lists = pa.ListArray.from_arrays([0, 3, None, 3], struct)
    maps = pa.MapArray.from_arrays([0, 3, 3, 3], ["a", "b", "c"], struct)
    return pa.table({"id": [0, 1, 2], **columns, "struct": struct, "list": lists, "map": maps})


def values(rows):
    """As text, in which NaN equals itself."""
    rows = sorted(pa.table(rows).to_pylist(), key=lambda row: row["id"])
    return [repr(item) for row in rows for item in sorted(row.items())]


@pytest.mark.parametrize(
    "folders", [[], ["bool", "long", "short_decimal", "text", "day", "local", "instant"]]
)
def test_delta_types_round_trip(tmp_path, folders):
    rows = wide(COMMON | {"byte": (pa.int8(), [-128, 127]), "short": (pa.int16(), [-32768, 32767])})
    source, batch, stream = (tmp_path / name for name in ("source", "batch", "stream"))
    write_deltalake(source, rows, partition_by=folders or None)
    laminar.run_shuffle(
        source, out=batch / "1", table=f"delta:{batch}", partition_by=folders, **OPTIONS
    )
    job = flow.read(flow.files(source)).write(flow.delta(stream, partition_by=folders))
    flow.run(job, workers=1, store=tmp_path / "state")
    for target in (batch, stream):
        assert values(DeltaTable(target).scan()) == values(rows)
        for name in COMMON.keys() - folders:  # statistics never skip a matching file
            for number, value in enumerate(pl.Series(rows[name][:2]).to_frame().iter_slices(1)):
                found = pl.scan_delta(target).filter(
                    pl.col(name) == pl.lit(value.item(), value.dtypes[0])
                )
                assert found.select("id").collect()["id"].to_list() == [number], name


def test_a_variant_in_a_delta_table(tmp_path):
    duckdb.sql("select 1 id, {'a': [1]}::variant v").to_parquet(f"{tmp_path}/in.parquet")
    lake = tmp_path / "lake"
    laminar.run_shuffle(tmp_path / "in.parquet", out=lake / "1", table=f"delta:{lake}", **OPTIONS)
    assert '"type":"variant"' in DeltaTable(lake).schema().to_json()
    assert pa.table(DeltaTable(lake).scan()).num_rows == 1
    laminar.run_shuffle(lake, out=tmp_path / "out", **OPTIONS)
    for files in (DeltaTable(lake).file_uris(), f"{tmp_path}/out/*.parquet"):
        assert duckdb.read_parquet(files).fetchall() == [(1, {"a": [1]})]


@pytest.mark.parametrize("version", ["1", "2"])
def test_iceberg_types_round_trip(catalog, tmp_path, version):
    own = {
        "time": (pa.time64("us"), [0, 86_399_999_999]),
        "fixed": (pa.binary(2), [b"\0\0", b"\xff\xff"]),
        "uuid": (pa.uuid(), [uuid.UUID(int=n).bytes for n in (1, 2**128 - 1)]),
    }
    rows = wide(COMMON | own)
    source = catalog.create_table("shop.source", rows.schema)
    source.append(rows)
    reverse = pa.schema(list(rows.schema)[::-1])
    target = catalog.create_table("shop.target", reverse, properties={"format-version": version})
    with target.update_spec() as spec:
        for name in ("bool", "long", "float", "decimal", "bytes", "time", "fixed", "instant"):
            spec.add_identity(name)
        transforms = {"day": "year", "local": "month", "instant": "hour", "struct.local": "day"}
        transforms |= {"text": "truncate[2]", "short_decimal": "truncate[10]", "uuid": "bucket[4]"}
        for number, (name, transform) in enumerate(transforms.items()):
            spec.add_field(name, transform, f"p{number}")
    table = "iceberg:lake.shop.target"
    laminar.run_shuffle("iceberg:lake.shop.source", out=tmp_path / "out", table=table, workers=1)
    assert values(target.refresh().scan().to_arrow()) == values(source.scan().to_arrow())
    for where in (
        "text > 'b'",
        "day = '9999-12-31'",
        "short_decimal = 9999999.99",
        "int > 0",
        "double is nan",
    ):
        assert target.scan(where).to_arrow()["id"].to_pylist() == [1], where


def test_a_point_lookup_reads_one_bucket(catalog, tmp_path):
    rows = pa.table({"id": range(1000), "value": range(1000, 2000)})
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("id", "bucket[16]", "bucket").commit()
    laminar.run_shuffle(rows, by="id", out=tmp_path / "out", table="iceberg:lake.shop.t", workers=2)
    assert len(list(table.refresh().scan().plan_files())) == 16
    for key in range(0, 1000, 37):
        scan = table.scan(f"id = {key}")
        assert len(list(scan.plan_files())) == 1
        assert scan.to_arrow().to_pylist() == [{"id": key, "value": key + 1000}]
