"""Delta tables, compared with what the library and its engine read."""

import json

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar.errors import InputError
from laminar.io.read.discovery import find_sources
from tests.io.test_input_options import read


def test_the_rows_of_the_newest_version_are_read(orders, tmp_path):
    """The table has deleted rows, an added column, and partition values that look numeric."""
    path = str(tmp_path / "table")
    rows = orders.append_column("shop", pc.if_else(pc.less(orders["id"], 200), "007", "a b/%"))
    write_deltalake(path, rows.slice(0, 1_500), partition_by=["shop"])
    more = rows.slice(1_500).append_column("new", rows["id"][1_500:])
    write_deltalake(path, more, mode="append", schema_mode="merge")
    DeltaTable(path).delete("id < 100")
    table, _ = read(path)
    expected = pa.table(DeltaTable(path).scan()).to_pylist()
    assert len(expected) == 1_600
    assert sorted(map(str, table.select(list(expected[0])).to_pylist())) == sorted(
        map(str, expected)
    )
    for given in (path, f"file://{path}", str(tmp_path), f"file://{tmp_path}"):
        assert len(find_sources([given])) == len(DeltaTable(path).file_uris())


def test_missing_deletion_vector_is_refused(tmp_path):
    write_deltalake(str(tmp_path), pa.table({"id": [1, 2]}))
    log = tmp_path / "_delta_log"
    actions = [json.loads(line) for line in (log / f"{0:020}.json").read_text().splitlines()]
    (add,) = (action["add"] for action in actions if "add" in action)
    vector = {"storageType": "u", "pathOrInlineDv": "ab^-aqEH.-t@S}K{vb[*k^", "offset": 4}
    add["deletionVector"] = {**vector, "sizeInBytes": 40, "cardinality": 1}
    features = {"readerFeatures": ["deletionVectors"], "writerFeatures": ["deletionVectors"]}
    changes = [
        {"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, **features}},
        {"remove": {"path": add["path"], "dataChange": True, "deletionTimestamp": 1}},
        {"add": add},
    ]
    (log / f"{1:020}.json").write_text("\n".join(map(json.dumps, changes)))
    with pytest.raises(InputError, match="cannot read the Delta table"):
        find_sources([str(tmp_path)])


def test_path_inside_a_table_has_no_deleted_rows(tmp_path):
    table = tmp_path / "t"
    write_deltalake(table, pa.table({"id": [1, 2, 3], "k": ["a", "a", "ab"]}), partition_by=["k"])
    (removed,) = (table / "k=a").iterdir()
    DeltaTable(table).delete("id = 1")
    (tmp_path / "links").mkdir()
    (tmp_path / "links" / "a").symlink_to(table / "k=a")
    for scheme in ("", "file://"):
        for inside in ("t/k=a", "t/k=a/*.parquet", "**/k=a/*", "links/a", "links"):
            assert read(f"{scheme}{tmp_path}/{inside}")[0].to_pylist() == [{"id": 2, "k": "a"}]
        with pytest.raises(InputError, match="only current files of the Delta table"):
            read(f"{scheme}{removed}")
