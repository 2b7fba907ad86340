"""Discovery and tables in a bucket."""

import subprocess
import sys

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from pyiceberg.catalog import load_catalog

import laminar
from laminar.errors import InputError
from laminar.io.read.discovery import find_sources
from laminar.storage.cloud.clients import iceberg_properties
from tests.io.test_input_options import read
from tests.storage import moto_server

pytestmark = [moto_server.missing, pytest.mark.interop]

ROWS = pa.table({"id": [1, 2, 3], "k": ["a b", "a b", "c"]})


@pytest.fixture(scope="module")
def bucket():
    with moto_server.MotoServer() as server, pytest.MonkeyPatch.context() as patch:
        server.environment(patch)
        yield server.client


def test_hidden_files_and_order(bucket):
    visible = ["_m=2/p9.csv", "_m=2/p10.csv", "_m=10/p1.csv"]
    for name in [*visible, "_tmp/x.csv", "_m=2/.x.csv"]:
        bucket.put_object(Bucket="lake", Key=f"in/{name}", Body=b"id\n1\n")
    for pattern in ("", "/", "/*", "/*/*.csv", "/**/*.csv"):
        found = find_sources([f"s3://lake/in{pattern}"])
        assert [file.name for file in found] == [f"s3://lake/in/{name}" for name in visible]


def test_path_inside_a_delta_table(bucket, tmp_path):
    write_deltalake(tmp_path, ROWS, partition_by=["k"])
    DeltaTable(tmp_path).delete("id <> 2")
    for path in tmp_path.rglob("*.*"):
        bucket.put_object(
            Bucket="lake", Key=f"d/t/{path.relative_to(tmp_path)}", Body=path.read_bytes()
        )
    for inside in ("", "/t", "/t/k=a%2520b/", "/t/k=*", "/**/*.parquet"):
        assert read(f"s3://lake/d{inside}")[0].to_pylist() == [{"id": 2, "k": "a b"}]


def test_iceberg_table(bucket, tmp_path):
    settings = {"uri": f"sqlite:///{tmp_path}/db", **iceberg_properties("s3://lake/ice")}
    with load_catalog("c", warehouse="s3://lake/ice", **settings) as catalog:
        catalog.create_namespace("n")
        table = catalog.create_table("n.t", ROWS.schema)
        table.update_spec().add_identity("k").commit()
        table.append(ROWS)
    assert read(table.metadata_location)[0].to_pylist() == ROWS.to_pylist()
    with pytest.raises(InputError, match="is an Iceberg table"):
        read(table.location())
    with pytest.raises(InputError, match="only its catalog knows"):
        read(f"{table.location()}/data/k=c")


def test_the_tables_of_a_context(bucket):
    def stored():
        listing = bucket.list_objects_v2(Bucket="lake", Prefix="staging/.laminar")
        return [entry["Key"] for entry in listing.get("Contents", ())]

    with laminar.Context({"t": ROWS}, workers=1, staging="s3://lake/staging") as context:
        context.sql("create table few as select id from t where id > 1")
        context.map_partitions(lambda few: few, ["few"], by="id", into="copy")
        assert context.sql("select sum(id) s from copy").read_all().to_pylist() == [{"s": 5}]
        assert any(key.endswith(".parquet") for key in stored())
    assert stored() == []
    program = "import laminar; c = laminar.Context(workers=1, staging='s3://lake/staging'); "
    subprocess.run(
        [sys.executable, "-c", f"{program}c.sql('create table t as select 1')"], check=True
    )
    assert stored() == []
