"""Tables that pyiceberg wrote; those with delete files are in ``tests/interop``."""

import zlib
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import orc
from pyiceberg.catalog import load_catalog
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.types import LongType, StringType

from laminar.errors import InputError
from laminar.io.read.tables import iceberg
from laminar.io.read.tables.iceberg_deletes import DeleteFiles
from tests.io.test_input_options import read

POINT = pa.struct({"x": pa.int64(), "y": pa.int64()})
SCHEMA = pa.schema(
    {
        "id": pa.int32(),
        "a": pa.string(),
        "b": pa.string(),
        "l": pa.list_(POINT),
        "m": pa.map_(pa.string(), POINT),
    }
)


def rows(*ids):
    point = {"x": 1, "y": 2}
    return pa.Table.from_pylist(
        [{"id": i, "a": "a/%", "b": "b", "l": [point], "m": [("k", point)]} for i in ids], SCHEMA
    )


@pytest.fixture
def table(tmp_path, monkeypatch):
    with load_catalog("c", uri=f"sqlite:///{tmp_path}/db", warehouse=tmp_path.as_uri()) as catalog:
        monkeypatch.setattr(iceberg, "open_catalog", {"c": catalog}.get)
        catalog.create_namespace("n")
        yield catalog.create_table("n.t", SCHEMA)


def test_evolved_table_is_read_by_field_id_and_name_mapping(table, tmp_path):
    pq.write_table(rows(0), tmp_path / "imported.parquet")
    table.add_files([str(tmp_path / "imported.parquet")])
    table.update_spec().add_identity("a").commit()
    table.append(rows(1, 2))
    table.delete("id = 1")
    with table.update_schema() as change:
        change.rename_column("b", "c").rename_column("l.element.x", "z").delete_column("m.value.x")
        change.update_column("id", LongType()).add_column("new", StringType())
    same = {"a": "a/%", "c": "b", "l": [{"z": 1, "y": 2}], "m": [("k", {"y": 2})], "new": None}
    for name in ("iceberg:c.n.t", table.metadata_location):
        assert read(name)[0].sort_by("id").to_pylist() == [{"id": i, **same} for i in (0, 2)]
    assert len(read("iceberg:c.n.t", by="new", select=("new",))[0]) == 2


def test_added_column_has_its_default_in_older_files(table):
    table.append(rows(1))
    table.update_schema().add_column("n", LongType(), default_value=7).commit()
    assert read("iceberg:c.n.t", where="n = 7")[0]["n"].to_pylist() == [7]


def test_any_path_into_a_table_of_a_catalog_is_refused(table, tmp_path):
    """Its newest metadata file may be that of a failed commit."""
    table.append(rows(1))
    (file,) = tmp_path.rglob("*.parquet")
    for path in (file.parents[2], file.parent, file, tmp_path / "**/*.parquet"):
        for scheme in ("", "file://"):
            with pytest.raises(InputError, match=r"is an Iceberg table.*iceberg:CATALOG"):
                read(f"{scheme}{path}")


def deleted_positions(path, kind, name):
    deletes = DataFile.from_args(
        content=DataFileContent.POSITION_DELETES, file_path=str(path), file_format=FileFormat[kind]
    )
    data = SimpleNamespace(file_path=name, record_count=8)
    packed = DeleteFiles("table", {}).deleted(data, [deletes], None)
    return [it for it in range(8) if zlib.decompress(packed)[0] << it & 128]


@pytest.mark.parametrize("kind", ["PARQUET", "ORC"])
def test_position_deletes_are_grouped_by_data_file(tmp_path, kind):
    deletes = pa.table({"file_path": [*"aabbc"], "pos": [0, 7, 1, 2, 5]})
    path = str(tmp_path / "deletes")
    if kind == "ORC":
        orc.write_table(deletes, path)
    else:
        pq.write_table(deletes, path, row_group_size=3)
    positions = {name: deleted_positions(path, kind, name) for name in "abc"}
    assert positions == {"a": [0, 7], "b": [1, 2], "c": [5]}


@pytest.fixture
def metadata(table, tmp_path):
    """The metadata folder of a table with three versions, of which version N has the ids to N."""
    for number in (1, 2):
        table.append(rows(number))
    return next(tmp_path.rglob("metadata"))


def ids_and_notes(name):
    found, plan = read(name)
    return sorted(found["id"].to_pylist()), "".join(plan.notes)


@pytest.mark.slow
def test_version_hint_of_a_hadoop_catalog_is_only_a_hint(metadata):
    for number, path in enumerate(sorted(metadata.glob("*.metadata.json")), 8):
        path.rename(metadata / f"v{number}.metadata.json")
    for hint in ("9", "10\n", "", "11", None):
        (metadata / "version-hint.text").write_text(hint or "")
        if hint is None:
            (metadata / "version-hint.text").unlink()
        for name in (metadata.parent, metadata.parent.as_uri(), metadata.parent / "data"):
            assert ids_and_notes(name) == ([1, 2], "")


def test_newer_file_that_may_be_uncommitted_is_refused(metadata):
    _, hinted, newest = sorted(it.name for it in metadata.glob("*.metadata.json"))
    (metadata / "version-hint.text").write_text(hinted)
    with pytest.raises(InputError, match="only its catalog knows"):
        ids_and_notes(metadata.parent)
    (metadata / "version-hint.text").write_text(newest)
    assert ids_and_notes(metadata.parent) == ([1, 2], "")


def test_damaged_delete_file_is_refused(tmp_path):
    path = tmp_path / "deletes"
    deletes = pa.table({"file_path": ["a"], "pos": [0x5A5A5A]})
    pq.write_table(deletes, path, write_page_checksum=True, compression="none")
    path.write_bytes(path.read_bytes().replace(b"ZZZ", b"ZZY", 1))
    with pytest.raises(InputError, match="deletes: the file is damaged"):
        deleted_positions(path, "PARQUET", "a")
