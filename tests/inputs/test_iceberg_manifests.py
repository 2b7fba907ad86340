"""Invariant: a manifest stays closed only if its partition summaries rule out all of its rows."""

from collections import Counter
from datetime import datetime
from random import Random

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestWriterV2,
)
from pyiceberg.typedef import Record

import laminar
from laminar.errors import InputError, OutputError
from laminar.io.read.tables import iceberg_deletes
from tests.inputs import tables
from tests.inputs.readers import BATCH
from tests.inputs.test_pruning import literal
from tests.seeds import seeds

SCHEMA = pa.schema({"id": pa.int64(), "n": pa.int64(), "s": pa.string(), "ts": pa.timestamp("us")})
TIMES = ("1969-12-31 23:59:59.999999", "1970-01-01", "2025-12-31 23:59:59.999999", "2026-01-01")
VALUES = {
    "n": [-11, -10, -1, 0, 9, 10, 2**63 - 1],
    "s": ["", "a", "ab", "ab\U0010ffffz", "ac", "é"],
    "ts": list(map(datetime.fromisoformat, TIMES)),
}
TRANSFORMS = [
    *(("ts", name) for name in ("day", "month", "hour", "year", "identity")),
    *(("n", name) for name in ("truncate[10]", "identity", "bucket[3]")),
    *(("s", name) for name in ("truncate[2]", "identity")),
]


def manifests_of(table):
    return table.table.current_snapshot().manifests(table.table.io)[::-1]


def add_file(table, path, rows, partition, **attributes):
    """Commit a file in a manifest of its own."""
    pq.write_table(rows, path)
    file = DataFile.from_args(
        **{"content": DataFileContent.DATA} | attributes,
        file_path=str(path),
        file_format=FileFormat.PARQUET,
        partition=Record(*partition),
        record_count=len(rows),
        file_size_in_bytes=path.stat().st_size,
    )
    file.spec_id = table.table.spec().spec_id
    with table.table.transaction() as change, change.update_snapshot().fast_append() as snapshot:
        snapshot.append_data_file(file)


def delete_by_id(table, folder, number, partition=(), manifest=ManifestContent.DELETES):
    keys = pa.table({"id": [number]}, pa.schema([table.table.schema().as_arrow().field("id")]))
    with pytest.MonkeyPatch.context() as patch:  # PyIceberg writes no manifests of deletes
        patch.setattr(ManifestWriterV2, "content", lambda _: manifest)
        path, content = folder / f"deletes-{number}.parquet", DataFileContent.EQUALITY_DELETES
        add_file(table, path, keys, partition, content=content, equality_ids=[1])


@pytest.mark.sampled
@pytest.mark.slow
@seeds(10, 100)
def test_pruning_manifests_changes_no_row(read, request, tmp_path, seed):
    random, (column, transform) = Random(seed), TRANSFORMS[seed % len(TRANSFORMS)]
    table = tables.create("iceberg", request, SCHEMA)
    rows = [{"id": number, column: value} for number, value in enumerate([*VALUES[column], None])]
    random.shuffle(rows)
    table.append(rows[:1])  # before the table had partitions
    table.table.update_spec().add_field(column, transform, "part").commit()
    schema = table.table.schema()
    apply = table.table.spec().fields[0].transform.transform(schema.find_type(column))
    for row in rows[1:]:
        stored = pa.Table.from_pylist([row], schema.as_arrow())
        value = stored[column].cast(pa.string() if column == "s" else pa.int64())[0].as_py()
        add_file(table, tmp_path / f"{row['id']}.parquet", stored, [apply(value)])
    operators = random.sample(["=", "<>", "<", "<=", ">", ">="], 3)
    conditions = [f"{column} {sign} {literal(random.choice(VALUES[column]))}" for sign in operators]
    with duckdb.connect() as oracle:
        oracle.from_arrow(pa.Table.from_pylist(rows, SCHEMA)).create("t")
        for where in (*conditions, f"{column} is null"):
            expected = oracle.sql(f"select id from t where {where} order by id").fetchall()
            for reader in ("shuffle", "sql"):
                found = read(reader, table.name, where)["id"].to_pylist()
                assert found == [number for (number,) in expected], (reader, where)


@pytest.mark.slow
def test_manifests_of_other_days_are_not_needed(read, request, tmp_path):
    table = tables.create("iceberg", request, SCHEMA)
    table.table.update_spec().add_field("ts", "day", "part").commit()
    for day in (1, 2, 3):
        rows = [{"id": 10 * day + number, "ts": day * 86_400 * 10**6} for number in range(2)]
        stored = pa.Table.from_pylist(rows, table.table.schema().as_arrow())
        add_file(table, tmp_path / f"{day}.parquet", stored, [day])
        delete_by_id(table, tmp_path, 10 * day, [day])
    for manifest in manifests_of(table):
        if manifest.partitions[0].lower_bound[0] != 2:
            table.table.io.delete(manifest.manifest_path)
    where = "ts >= timestamp '1970-01-03' and ts < timestamp '1970-01-04'"
    for reader in BATCH:
        assert read(reader, table.name, where)["id"].to_pylist() == [21], reader
        with pytest.raises(InputError, match="cannot read the Iceberg table"):
            read(reader, table.name, "id = 21")


@pytest.mark.slow
def test_an_output_is_not_overwritten_if_a_closed_manifest_lists_its_files(request, tmp_path):
    table = tables.create("iceberg", request, SCHEMA, by=["n"])
    for number in (1, 2):
        table.append([{"id": number, "n": number}])
    with pytest.raises(OutputError, match="holds the input"):
        laminar.sql(
            "select * from t where n = 1",
            {"t": table.name},
            out=next(tmp_path.rglob("n=2")),
            overwrite=True,
        )


@pytest.mark.slow
def test_each_delete_file_is_read_once(read, request, tmp_path, monkeypatch):
    def counting(name, **options):
        opened.append(name)
        return open_file(name, **options)

    table, opened, open_file = (
        tables.create("iceberg", request, SCHEMA),
        [],
        iceberg_deletes.InputFile,
    )
    monkeypatch.setattr(iceberg_deletes, "InputFile", counting)
    monkeypatch.setattr(iceberg_deletes, "IN_MEMORY_BYTES", 1000)
    for first in range(3):
        table.append([{"id": number} for number in range(first, 24, 3)])
    for number in range(20):
        delete_by_id(table, tmp_path, number)
    assert read("shuffle", table.name)["id"].to_pylist() == [20, 21, 22, 23]
    assert list(Counter(name for name in opened if "deletes-" in name).values()) == [1] * 20
