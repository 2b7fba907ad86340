"""Invariant: a table has the values that ``laminar shuffle`` reads from the same input."""

import datetime
import decimal
import json
import uuid

import pandas as pd
import pyarrow as pa
import pyarrow.csv as pcsv
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar.query.plan import operators
from laminar.query.plan.fields import Kind
from laminar.query.plan.scans import leaf_partitions, scanned_columns
from tests.io.test_input_options import read
from tests.query.workers import assert_same, run
from tests.storage import moto_server

MOMENT = datetime.datetime(2024, 2, 29, 12, tzinfo=datetime.UTC)
ROWS = pa.table({"id": range(30), "part": [1, 2, 10] * 10, "text": ["a", None, "é" * 20] * 10})
TYPES = pa.table(
    {
        "id": [1, 2],
        "category": pa.array(["x", None]).dictionary_encode(),
        "view": pa.array(["a view of many bytes", None], pa.string_view()),
        "large": pa.array(["a", None], pa.large_string()),
        "amount": [decimal.Decimal("1.50"), None],
        "moment": pa.array([MOMENT, None], pa.timestamp("ms", "Asia/Tokyo")),
        "unsigned": pa.array([2**64 - 1, None], pa.uint64()),
        "nested": [{"a": [1, None], "b": "x"}, None],
        "pairs": pa.array([[("k", 1)], None], pa.map_(pa.string(), pa.int64())),
        "vector": pa.array([[1.5, 2.5], [0, 0]], pa.list_(pa.float32(), 2)),
    }
)
OTHER_TYPES = pa.table(
    {
        "id": [1, 2],
        "uuid": pa.array([uuid.UUID(int=5).bytes, None], pa.uuid()),
        "seconds": pa.array([5, None], pa.duration("s")),
        "nothing": pa.nulls(2),
    }
)


def in_parts(write, suffix, folders=False):
    def make(folder):
        for value in (1, 2, 10):
            rows = ROWS.filter(pa.compute.field("part") == value)
            path = folder / (f"part={value}" if folders else "") / f"{value} #%*.{suffix}"
            path.parent.mkdir(exist_ok=True)
            write(rows.drop_columns("part") if folders else rows, path)

    return make


def write_json(rows, path):
    path.write_text("".join(f"{json.dumps(row)}\n" for row in rows.to_pylist()))


def write_arrow(rows, path):
    with pa.ipc.new_file(path, rows.schema) as file:
        file.write(rows)


def single_file(rows, **options):
    return lambda folder: pq.write_table(rows, folder / "0.parquet", **options)


def null_folder(folder):
    pq.write_to_dataset(ROWS, folder, partition_cols=["text"])


def delta(folder):
    write_deltalake(folder, ROWS, partition_by=["part"])
    DeltaTable(folder).delete("id < 4")


def mixed_integer_widths(folder):
    pq.write_table(ROWS, folder / "0.parquet")
    pq.write_table(ROWS.set_column(0, "id", ROWS["id"].cast("int32")), folder / "1.parquet")


def pandas_index(folder):
    pd.DataFrame({"x": [5, 6]}, pd.RangeIndex(7, 9, name="id")).to_parquet(folder / "0.parquet")


# How the input is made, and whether DataFusion scans it.
INPUTS = {
    "parquet": (in_parts(pq.write_table, "parquet"), True),
    "parquet folders": (in_parts(pq.write_table, "parquet", folders=True), True),
    "types": (single_file(TYPES), True),
    "delta": (delta, True),
    "other types": (single_file(OTHER_TYPES), False),
    "int96": (
        single_file(TYPES.select(["id", "moment"]), use_deprecated_int96_timestamps=True),
        False,
    ),
    "null folder": (null_folder, False),
    "widened": (mixed_integer_widths, False),
    "pandas index": (pandas_index, False),
    "csv": (in_parts(pcsv.write_csv, "csv"), False),
    "csv folders": (in_parts(pcsv.write_csv, "csv", folders=True), False),
    "json folders": (in_parts(write_json, "jsonl", folders=True), False),
    "arrow": (in_parts(write_arrow, "arrow"), False),
}


def file_scans(outcome):
    nodes = []
    for stage in outcome.stages:
        nodes += operators.walk_operators(stage.plan)
    return [node for node in nodes if node.kind in operators.FILE_SCANS]


@pytest.mark.parametrize("name", INPUTS)
@pytest.mark.slow
def test_a_table_has_the_values_that_a_shuffle_reads(name, tmp_path):
    make, is_plain = INPUTS[name]
    make(tmp_path)
    expected = read(str(tmp_path))[0]
    outcome = run("select * from t order by id", {"t": tmp_path}, workers=2)
    assert outcome.table.schema.names == expected.schema.names
    assert_same(outcome.table, expected, ordered=False)
    assert [scan.kind is Kind.PARQUET_SCAN for scan in file_scans(outcome)] == [is_plain]
    last = expected.schema.names[-1]
    counts = run(f'select count(*), count("{last}") from t', {"t": tmp_path}, workers=2).table
    assert [count[0].as_py() for count in counts] == [
        len(expected),
        len(expected[last].drop_null()),
    ]


def test_datafusion_prunes_columns_and_folders(tmp_path):
    INPUTS["parquet folders"][0](tmp_path)
    outcome = run("select sum(id) from t where part > 2", {"t": tmp_path})
    [scan] = file_scans(outcome)
    assert outcome.table.column(0).to_pylist() == [sum(range(2, 30, 3))]
    assert (leaf_partitions(scan), scanned_columns(scan)) == (1, ["id"])


def test_sorted_row_groups_do_not_make_a_sorted_file(tmp_path):
    order = {"row_group_size": 3, "sorting_columns": [pq.SortingColumn(0)]}
    pq.write_table(pa.table({"k": [1, 5, 9, 2, 3, 4]}), tmp_path / "0.parquet", **order)
    result = run("select k from t order by k", {"t": tmp_path}).table
    assert result["k"].to_pylist() == [1, 2, 3, 4, 5, 9]


def test_a_folder_value_is_found_in_any_spelling(tmp_path):
    (tmp_path / "month=01").mkdir()
    pq.write_table(ROWS, tmp_path / "month=01" / "0.parquet")
    types = {"t": {"month": "int64"}}
    outcome = run("select id from t where month = 1", {"t": tmp_path}, folder_types=types)
    assert len(outcome.table) == 30


def test_input_options_apply_before_the_query(tmp_path):
    INPUTS["parquet"][0](tmp_path)
    outcome = run(
        "select * from Rows", {"Rows": tmp_path}, select=["text", "id"], where="part = 10"
    )
    expected = ROWS.filter(pa.compute.field("part") == 10).select(["text", "id"])
    assert_same(outcome.table, expected, ordered=False)


@pytest.mark.slow
@moto_server.missing
def test_datafusion_scans_plain_parquet_in_s3(tmp_path, monkeypatch):
    with moto_server.MotoServer() as server:
        server.environment(monkeypatch)
        for part in range(2):
            pq.write_table(ROWS, tmp_path / "rows", row_group_size=10)
            key = f"t/day=2024-01-0{part + 1}/rows.parquet"
            server.client.put_object(Bucket="lake", Key=key, Body=(tmp_path / "rows").read_bytes())
        inputs = {"t": "s3://lake/t"}
        outcome = run("select day::text d, sum(id) s from t where id > 27 group by 1", inputs)
        recursive = (
            "with recursive r(n) as (select sum(id) from t union select 0 from r) select * from r"
        )
        assert sorted(run(recursive, inputs).table["n"].to_pylist()) == [0, 870]
    assert [scan.kind for scan in file_scans(outcome)] == [Kind.PARQUET_SCAN]
    assert outcome.table.sort_by("d").to_pydict() == {
        "d": ["2024-01-01", "2024-01-02"],
        "s": [57, 57],
    }


@pytest.mark.parametrize(
    "kind", [pa.bool_(), pa.decimal128(22, 2), pa.float64(), pa.int8()], ids=str
)
def test_a_dictionary_of_any_type_is_decoded(kind, tmp_path):
    values = pa.array([1, 0, None, 1]).cast(kind)
    pq.write_table(pa.table({"x": values.dictionary_encode()}), tmp_path / "t.parquet")
    assert run("select x from t", {"t": tmp_path}).table["x"].to_pylist() == values.to_pylist()
