"""Outputs that become part of Delta and Iceberg tables, as those libraries read them."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import laminar
from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError, OutputError
from laminar.io.commit.output import open_output
from laminar.io.commit.table_commit import commit_to_table
from laminar.io.commit.tables import as_stored, open_table
from laminar.io.naming import STAGED
from laminar.io.output_options import OutputOptions
from laminar.io.read.discovery import find_sources
from laminar.io.schema import pack_schema, unpack_schema
from laminar.io.target import File
from tests.iceberg_catalog import catalog

__all__ = ["catalog"]


@pytest.fixture
def lake(tmp_path):
    (tmp_path / "lake").mkdir()
    return tmp_path / "lake"


def job(out, table, data="x.parquet", by="id", **options):
    writing = OutputOptions(table=table, **options)
    return JobSpec(inputs=(str(data),), by=(by,), out=out, writing=writing)


def add(rows, spec, table=None):
    """Commit one file to the table, as a run does at its end."""
    table = table or open_table(spec.target)
    with open_output(spec.target, "0") as output:
        path = output.place / f"a b%.parquet{STAGED}"
        pq.write_table(rows, path)
        file = File("a b%.parquet", 0, len(rows), path.stat().st_size, "")
        commit_to_table(table, spec.target, output, [file], pack_schema(rows.schema))


@pytest.mark.slow
def test_a_delta_table_is_created_and_rewritten(orders, lake, multiset):
    table, options = f"delta:{lake}", {"by": "id", "partitions": 2, "workers": 1}
    new = {"partition_by": "status", "table": table}
    laminar.run_shuffle(orders, out=lake / "1", **options, **new)
    laminar.run_shuffle(lake, out=lake / "2", **options, **new, where="id < 100", replace_rows=True)
    (first, second) = (pa.table(DeltaTable(str(lake), version=it).scan()) for it in (0, 1))
    names = orders.schema.names
    assert multiset(first.select(names)) == multiset(orders)
    assert len(second) == 400
    assert DeltaTable(str(lake)).metadata().partition_columns == ["status"]


@pytest.mark.slow
@pytest.mark.parametrize("folder", [None, "daily"])
def test_an_append_is_repeated_after_a_vacuum(lake, folder):
    options = {"by": "id", "partitions": 1, "workers": 1, "out": folder and lake / folder}
    laminar.run_shuffle(pa.table({"id": [1]}), table=f"delta:{lake}", **options)
    DeltaTable(lake).vacuum(0, full=True, dry_run=False, enforce_retention_duration=False)
    summary = laminar.run_shuffle(pa.table({"id": [2]}), table=f"delta:{lake}", **options)
    assert sorted(pa.table(DeltaTable(lake).scan())["id"].to_pylist()) == [1, 2]
    assert ("has also written" in "".join(summary.notes)) == (folder is not None)


@pytest.mark.slow
def test_a_table_is_not_appended_to_itself(orders, lake):
    table, options = f"delta:{lake}", {"by": "id", "partitions": 2, "workers": 1}
    laminar.run_shuffle(orders, out=lake / "1", **options, table=table)
    with pytest.raises(OutputError, match="is inside the input"):
        laminar.run_shuffle(lake, out=lake / "2", **options, table=table)
    with pytest.raises(OutputError, match=r"cannot replace .*: it holds '_IN_A_TABLE'"):
        laminar.run_shuffle(orders, out=lake / "1", **options, overwrite=True)


def test_a_concurrent_commit_conflicts_with_replace_rows_but_not_with_append(lake):
    rows = pa.table({"id": [1, 2]})
    add(rows, job(lake / "1", f"delta:{lake}"))
    late = {one: job(lake / one, f"delta:{lake}", replace_rows=one == "3") for one in ("2", "3")}
    opened = {one: open_table(spec.target) for one, spec in late.items()}
    write_deltalake(str(lake), rows, mode="append")
    add(rows, late["2"], opened["2"])
    with pytest.raises(
        OutputError, match=r"3 is complete, but adding it to delta:.* nothing: another writer"
    ):
        add(rows, late["3"], opened["3"])
    assert DeltaTable(str(lake)).count() == 6
    add(rows, job(lake / "4", f"delta:{lake}", replace_rows=True))
    assert DeltaTable(str(lake)).count() == 2


def plan(rows, lake, name="delta", **options):
    pq.write_table(rows, lake.parent / "x.parquet")
    return make_plan(job(lake / "new", f"{name}:{lake}", lake.parent / "x.parquet", **options))


def test_rows_get_the_types_of_the_table(lake):
    rows = pa.table({"id": pa.array([1], pa.uint32()), "at": pa.array([1], pa.timestamp("ns"))})
    assert plan(rows, lake).notes == (
        "column 'id': uint32 becomes int64 in the table",
        "column 'at': timestamp[ns] becomes timestamp[us] in the table",
    )
    with pytest.raises(OutputError, match=r"'late' is duration\[s\], which Delta tables do not"):
        plan(rows.append_column("late", pa.array([1], pa.duration("s"))), lake)
    existing = pa.schema([("id", pa.int64()), ("at", pa.timestamp("us")), ("note", pa.string())])
    DeltaTable.create(str(lake), existing)
    found = unpack_schema(plan(rows, lake).layout.schema)
    assert found.types == [pa.int64(), pa.timestamp("us")]
    with pytest.raises(OutputError, match=r"column 'at' is bool, and timestamp\[us\] in delta:"):
        plan(rows.set_column(1, "at", pa.array([True])), lake)
    with pytest.raises(OutputError, match="has no column 'more': add it to the table"):
        plan(rows.append_column("more", rows["id"]), lake)


@pytest.mark.parametrize("make", [pa.decimal32, pa.decimal64, pa.decimal256])
def test_decimals_are_stored_as_decimal128(lake, make):
    rows = pa.table({"id": pa.array([1], make(9, 2))})
    assert unpack_schema(plan(rows, lake).layout.schema).types == [pa.decimal128(9, 2)]


def test_csv_integers_are_accepted_for_a_float_column(lake):
    DeltaTable.create(str(lake), pa.schema([("id", pa.int64()), ("x", pa.float64())]))
    (lake.parent / "x.csv").write_text("id,x\n1,7\n2,12.50\n")
    laminar.run_shuffle(lake.parent / "x.csv", by="id", out=lake / "1", table=f"delta:{lake}")
    assert pa.table(DeltaTable(str(lake)).scan()).sort_by("id")["x"].to_pylist() == [7.0, 12.5]


def test_incompatible_delta_targets_are_refused(lake):
    rows = pa.table({"id": [1], "day": [2]})
    write_deltalake(str(lake), rows, partition_by=["day"])
    with pytest.raises(OutputError, match=r"is partitioned by \['day'\]"):
        plan(rows, lake, partition_by=("id",))
    DeltaTable(str(lake)).alter.add_constraint({"some": "id >= 0"})
    with pytest.raises(OutputError, match=r"has delta\.constraints\.some, which Laminar cannot"):
        plan(rows, lake, partition_by=("day",))
    with pytest.raises(OutputError, match="the files of a Delta table are in its folder: `out`"):
        open_table(job(lake.parent / "out", f"delta:{lake}2").target)


def test_invalid_table_options_are_refused(lake):
    for table in ("lake", "delta:", "iceberg:orders", "hudi:x"):
        with pytest.raises(
            ConfigError, match="`table` must be delta:FOLDER, delta:URI or iceberg:"
        ):
            job(lake / "1", table)
    with pytest.raises(ConfigError, match="`replace_rows` requires `table`"):
        job(lake / "1", None, replace_rows=True)
    with pytest.raises(ConfigError, match="may still refer to files of an earlier output"):
        job(lake / "1", f"delta:{lake}", append=True)


@pytest.mark.slow
def test_an_iceberg_table_is_rewritten_and_conflicts_are_refused(orders, lake, multiset, catalog):
    source = catalog.create_table("shop.orders", orders.schema)
    source.append(orders)
    source.delete("id < 100")
    with pytest.raises(InputError, match=r"is an Iceberg table.*use iceberg:CATALOG"):
        find_sources([source.location().removeprefix("file://")])
    rows = source.scan().to_arrow_batch_reader()
    name = "iceberg:lake.shop.orders"
    options = {"by": "id", "partitions": 2, "workers": 1, "table": name, "replace_rows": True}
    expected = multiset(source.scan().to_arrow())
    laminar.run_shuffle(rows, out=lake / "1", **options)
    source.refresh()
    assert multiset(source.scan().to_arrow()) == expected
    with pytest.raises(OutputError, match=r"cannot replace .*: it holds '_IN_A_TABLE'"):
        laminar.run_shuffle(orders, out=lake / "1", by="id", overwrite=True)
    late = job(lake / "2", name, replace_rows=True)
    opened = open_table(late.target)
    add(orders, job(lake / "3", name))
    with pytest.raises(
        OutputError, match=r"2 is complete, but adding it to iceberg:lake\.shop\.orders"
    ):
        add(orders, late, opened)
    assert source.refresh().scan().count() == 1_600 + 2_000
    catalog.create_table("shop.lists", pa.schema({"d": pa.list_(pa.decimal128(9, 2))}))
    lists = job(lake / "4", "iceberg:lake.shop.lists")
    with pytest.raises(OutputError, match="element' is bool"):
        as_stored(pa.schema({"d": pa.list_(pa.bool_())}), open_table(lists.target), lists.target)


@pytest.mark.parametrize("value", [None, [None], {"a": None}, [{"a": []}]])
def test_an_untyped_column_of_a_delta_table_gets_a_warning(lake, value):
    notes = plan(pa.table({"id": [1], "x": [value]}), lake).notes
    assert any("refuse other values for them: 'x" in note for note in notes)
    assert not DeltaTable.is_deltatable(str(lake))
