"""Input options give the same rows as in DuckDB; no worker processes are started."""

import datetime
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.memory_budget import divide
from laminar.io.output_options import OutputOptions
from laminar.io.read.readers import Reader
from laminar.io.schema import conform, physical_schema, selected, unpack_schema


def read(*inputs, by="id", whole_csv=False, **options):
    """All rows as a job reads them, and its plan."""
    reading = InputOptions(**options)
    spec = JobSpec(
        inputs=tuple(map(str, inputs)), by=(by,), out=Path("out"), workers=2, reading=reading
    )
    plan = make_plan(spec, whole_csv=whole_csv)
    schema = unpack_schema(plan.layout.schema)
    held = physical_schema(schema, plan.layout.dictionary_columns)
    budget = divide(spec.memory_limit_bytes, 2)
    reader = Reader(
        schema, held, plan.layout.row_bytes, budget, columns=reading.select, options=reading
    )
    batches = [batch for split in plan.splits for batch in reader.batches(split)]
    reader.close()
    logical = selected(schema, reading.select)
    return pa.Table.from_batches([conform(it, logical) for it in batches], schema=logical), plan


def csv(**options):
    return {"csv": CsvOptions(**options)}


@pytest.fixture
def lake(orders, tmp_path):
    """One table, partitioned by day, with an added column and files from different tools."""
    text = orders.slice(0, 700).set_column(
        1, "status", orders["status"].slice(0, 700).cast(pa.string_view())
    )
    parts = {
        "day=1/a": text.drop_columns(["day", "price"]),
        "day=1/b": orders.slice(700, 300)
        .drop_columns(["day", "note"])
        .select(["price", "id", "status"]),
        "day=2/c": orders.slice(1_000)
        .drop_columns(["day"])
        .set_column(0, "id", orders["id"].slice(1_000).cast(pa.int32())),
    }
    parts["day=2/d"] = pa.table({"id": [7, 8], "status": pa.nulls(2), "note": pa.nulls(2)})
    for name, table in parts.items():
        path = tmp_path / "lake" / f"{name}.parquet"
        path.parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(table, path, row_group_size=100)
    return tmp_path / "lake"


def duck(lake, query):
    files = f"read_parquet('{lake}/**/*.parquet', union_by_name=true, hive_partitioning=true)"
    return duckdb.sql(query.format(files)).fetchall()


def rows_of(table):
    return [tuple(row.values()) for row in table.to_pylist()]


def test_missing_columns_require_union_by_name(lake):
    with pytest.raises(
        InputError, match=r"a\.parquet and .*b\.parquet have different .*`union_by_name`"
    ):
        read(lake)
    table, plan = read(lake, union_by_name=True)
    assert table.schema.names == ["id", "status", "note", "price", "day"]
    found = duck(lake, "select id, status, note, price, day from {}")
    assert sorted(map(str, rows_of(table))) == sorted(map(str, found))
    assert "column 'price' is null for 2 of 4 files" in plan.notes
    assert plan.rows == 2_002


def test_select_and_where_equal_duckdb_and_prune_splits(lake):
    """Files may differ in unselected columns; filter columns need not be selected."""
    where = "day = 2 and status <> 'open' and id >= 400"
    table, plan = read(lake, select=("status", "id"), where=where)
    assert table.schema == pa.schema([("status", pa.string()), ("id", pa.int64())])
    assert sorted(rows_of(table)) == sorted(
        duck(lake, f"select status, id from {{}} where {where}")
    )
    assert plan.rows is None
    assert {Path(split.source).name for split in plan.splits} == {"c.parquet"}
    assert sum(len(split.pieces) for split in plan.splits) == 4  # of 10: ids grow


def test_partition_columns_can_be_selected_and_filtered(lake):
    table, plan = read(lake, select=("day", "id"), where="day = 1 and id < 3")
    assert rows_of(table) == [(1, i) for i in (0, 1, 2) for _ in range(4)]
    assert plan.notes[0] == "partition columns from folder names: 'day'"
    table, plan = read(lake, select=("id",), where="day = 3")
    assert (len(table), plan.splits) == (0, ())
    assert not any("folders" in note for note in plan.notes)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"select": ("id", "nope")}, "no column 'nope'; it has: id, status, note, day"),
        ({"where": "nope > 1"}, "no column 'nope'; it has"),
        ({"where": "status > 1"}, "`where` status > 1: Binder Error: Cannot compare"),
    ],
)
def test_wrong_columns_and_types_are_refused_before_the_run(lake, options, message):
    with pytest.raises((ConfigError, InputError)) as refused:
        read(lake, union_by_name=True, **options)
    assert message in str(refused.value)


def test_invalid_options_are_refused_on_construction():
    given = {"inputs": ("x",), "by": ("id",), "out": Path("out")}
    with pytest.raises(ConfigError, match="`select` leaves out 'id', which `by` needs"):
        JobSpec(**given, reading=InputOptions(select=("a",)))
    for writing in (OutputOptions(sort_by=("ts desc",)), OutputOptions(partition_by=("ts",))):
        with pytest.raises(ConfigError, match=r"`select` leaves out 'ts', which `\w+_by` needs"):
            JobSpec(**given, reading=InputOptions(select=("id",)), writing=writing)
    for options, message in [
        ({"select": ()}, "`select` .* must name one or more"),
        ({"select": ("a", "a")}, "'a' twice"),
        ({"where": " "}, "must not be empty"),
    ]:
        with pytest.raises(ConfigError, match=message):
            InputOptions(**options)
    for options, message in [
        ({"delimiter": "||"}, "one ASCII character"),
        ({"delimiter": '"'}, "cannot be"),
        ({"names": ("a", "a")}, "a unique name"),
        ({"encoding": "latin-0"}, "unknown encoding 'latin-0'"),
    ]:
        with pytest.raises(ConfigError, match=message):
            CsvOptions(**options)


def test_date_partition_values_are_read_as_dates(tmp_path):
    for day in ("2026-01-01", "2026-01-02"):
        (tmp_path / f"day={day}").mkdir()
        pq.write_table(pa.table({"id": [1]}), tmp_path / f"day={day}" / "x.parquet")
    for where in ("day > '2026-01-01'", "day > date '2026-01-01'"):
        table, plan = read(tmp_path, where=where)
        assert rows_of(table) == [(1, datetime.date(2026, 1, 2))]
        assert len(plan.splits) == 1
