"""``--replace-rows`` and ``--replace-partitions``, against a model of the rows."""

import json
import random
import subprocess
import sys
from contextlib import nullcontext
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import laminar
from laminar.cli.main import main
from laminar.errors import ConfigError, InputError, OutputError
from laminar.io.commit.output_folder import Staging
from laminar.io.commit.replacement import Removal
from laminar.io.naming import part_name
from tests.iceberg_catalog import catalog
from tests.io.copying import copy
from tests.seeds import seeds

__all__ = ["catalog"]

VALUES = {
    pa.int32(): [0, -1, 7],
    pa.string(): ["a b", "é%2F/", "_x", "1"],
    pa.date32(): [date(1969, 12, 31), date(2026, 1, 1)],
    pa.timestamp("us"): [datetime(2026, 1, 1, 0, 0, 0, us) for us in (0, 1000)],  # noqa: DTZ001
    pa.timestamp("us", "UTC"): [datetime(2026, 1, 1, hour, tzinfo=UTC) for hour in (0, 1)],
    pa.decimal128(9, 2): [Decimal("0.00"), Decimal("1.50")],
    pa.bool_(): [True, False],
}
OPTIONS = {"by": "id", "partitions": 1, "workers": 1}


def ids_of(table):
    return sorted(pa.table(DeltaTable(table).scan())["id"].to_pylist())


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["delta", "iceberg"])
@seeds(1, 14)
def test_only_the_written_partitions_are_replaced(kind, seed, tmp_path, catalog):
    rng, types = random.Random(seed), list(VALUES)
    schema = pa.schema({"id": pa.int64(), "a": types[(seed + 1) % 7], "b": rng.choice(types)})

    def generated(ids):
        keys = [[rng.choice([None, *VALUES[kind]]) for _ in ids] for kind in schema.types[1:]]
        return pa.table([ids, *keys], schema=schema)

    model, lake = generated(range(12)), tmp_path / "lake"
    if kind == "delta":
        write_deltalake(lake, model, partition_by=["a", "b"])
    else:
        table = catalog.create_table("shop.t", schema)
        table.update_spec().add_identity("a").add_identity("b").commit()
        table.append(model)
    name, model = f"delta:{lake}" if kind == "delta" else "iceberg:lake.shop.t", model.to_pylist()
    for run in (1, 2):
        new = generated(range(100 * run, 100 * run + 5))
        pq.write_table(new, tmp_path / "in.parquet")
        copy(tmp_path / "in.parquet", lake / str(run), table=name, replace_partitions=True)
        written = {(row["a"], row["b"]) for row in new.to_pylist()}
        model = [row for row in model if (row["a"], row["b"]) not in written] + new.to_pylist()
        found = DeltaTable(lake).scan() if kind == "delta" else table.refresh().scan().to_arrow()
        assert sorted(pa.table(found).to_pylist(), key=lambda row: row["id"]) == model


def test_the_change_data_feed_has_the_rows_of_replaced_partitions(tmp_path):
    keys = {f"p{n}": pa.array([it[1], None], kind) for n, (kind, it) in enumerate(VALUES.items())}
    old, new = (pa.table({"id": ids, **keys}) for ids in ([1, 2], [3, 4]))
    lake, feed = tmp_path / "lake", {"delta.enableChangeDataFeed": "true"}
    write_deltalake(lake, old, partition_by=list(keys), configuration=feed)
    pq.write_table(new, tmp_path / "in.parquet")
    copy(tmp_path / "in.parquet", lake / "new", table=f"delta:{lake}", replace_partitions=True)
    changes = pa.table(DeltaTable(lake).load_cdf(1).read_all())
    rows = changes.select([*old.column_names, "_change_type"]).to_pylist()
    rows.sort(key=lambda row: row["id"])
    assert [row.pop("_change_type") for row in rows] == ["delete", "delete", "insert", "insert"]
    assert rows == old.to_pylist() + new.to_pylist()


@pytest.fixture
def lake(tmp_path):
    rows = pa.table({"id": [1, 2, 3], "day": [1, 1, 2]})
    write_deltalake(tmp_path / "lake", rows, partition_by=["day"])
    return tmp_path / "lake"


@pytest.mark.slow
def test_replace_rows_reports_the_removed_rows(lake):
    options = {"table": f"delta:{lake}", "replace_rows": True}
    with pytest.raises(OutputError, match=r"day=2.*does not read: use the whole table"):
        laminar.run_shuffle(lake / "day=1", out=lake / "new", **OPTIONS, **options)
    summary = laminar.run_shuffle(lake, where="day = 1", **OPTIONS, **options)
    note = f"removed 3 rows from delta:{lake} and added 2; to undo this, restore version 0"
    assert summary.notes[-1] == note
    assert (summary.rows_removed, ids_of(lake)) == (3, [1, 2])
    DeltaTable(lake).restore(summary.previous_version)
    assert ids_of(lake) == [1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "flag", "lost"),
    [
        ("", "--replace-rows", None),
        ("", "--replace-partitions", None),
        ("day=2", "--replace-partitions", None),
        ("day=1", "--replace-partitions", "more"),
        ("day=*", "--replace-rows", "more"),
        ("more", "--replace-rows", "day=1"),
    ],
)
def test_a_dry_run_refuses_to_remove_unread_rows(lake, source, flag, lost, capsys):
    pq.write_table(pa.table({"id": [4], "day": [1]}), lake.parent / "in.parquet")
    copy(lake.parent / "in.parquet", lake / "more", table=f"delta:{lake}")
    options = ["--by=id", f"--out={lake}/new", f"--table=delta:{lake}", "--dry-run", flag]
    assert main(["shuffle", str(lake / source), *options]) == bool(lost)
    assert (f"would delete the rows of {lake / str(lost)}/" in capsys.readouterr().err) == bool(
        lost
    )


@pytest.mark.nightly
def test_a_query_does_not_replace_rows_that_arrive_after_its_plan(lake, monkeypatch):
    from laminar.query import planning

    def plan_and_append(job, cache, plan_query=planning.plan_query):
        plan = plan_query(job, cache)
        write_deltalake(lake, pa.table({"id": [4], "day": [1]}), mode="append")
        return plan

    monkeypatch.setattr(planning, "plan_query", plan_and_append)
    options = {"out": lake / "new", "table": f"delta:{lake}", "replace_rows": True, "workers": 1}
    with pytest.raises(OutputError, match="another writer changed the table"):
        laminar.sql("select * from t", {"t": lake}, **options)
    assert ids_of(lake) == [1, 2, 3, 4]


def edit_adds(lake, edit, **protocol):
    """Rewrite the first commit as another engine would have written it."""
    log = lake / "_delta_log" / f"{0:020}.json"
    actions = [json.loads(line) for line in log.read_text().splitlines()]
    for action in actions:
        action.get("protocol", {}).update(protocol)
        if "add" in action:
            edit(action["add"])
    log.write_text("\n".join(json.dumps(action, ensure_ascii=False) for action in actions))


def replace_days(lake, days, **options):
    pq.write_table(pa.table({"id": [9] * len(days), "day": days}), lake.parent / "in.parquet")
    return copy(lake.parent / "in.parquet", lake / "new", table=f"delta:{lake}", **options)


@pytest.mark.parametrize("days", [[1], [1, 3]])
def test_files_with_deletion_vectors_or_without_statistics_are_replaced(lake, days):
    def edit(add):
        if add["partitionValues"]["day"] == "1":
            vector = {"storageType": "u", "pathOrInlineDv": "ab^-aqEH.-t@S}K{vb[*k^", "offset": 4}
            add["deletionVector"] = {**vector, "sizeInBytes": 40, "cardinality": 1}
        else:
            del add["stats"]

    features = {"readerFeatures": ["deletionVectors"], "writerFeatures": ["deletionVectors"]}
    edit_adds(lake, edit, minReaderVersion=3, minWriterVersion=7, **features)
    replace_days(lake, days, replace_partitions=True)
    assert ids_of(lake) == [3, *[9] * len(days)]


@pytest.mark.parametrize("mode", ["replace_rows", "replace_partitions"])
def test_a_file_that_deltalake_cannot_remove_is_refused(lake, mode):
    (lake / "day=1").rename(lake / "é")
    edit_adds(lake, lambda add: add.update(path=add["path"].replace("day=1", "é")))
    with pytest.raises(OutputError, match=r"would spell its path differently.*wrote this file$"):
        replace_days(lake, [1], **{mode: True})
    assert ids_of(lake) == [1, 2, 3]


def test_floating_point_iceberg_partitions_are_not_replaced(catalog, tmp_path):
    pq.write_table(rows := pa.table({"id": [1], "x": [0.1]}), source := tmp_path / "in.parquet")
    catalog.create_table("shop.t", rows.schema).update_spec().add_identity("x").commit()
    with pytest.raises(OutputError, match="floating-point partition field"):
        copy(source, tmp_path / "out", table="iceberg:lake.shop.t", replace_partitions=True)


def test_files_of_an_earlier_iceberg_spec_are_replaced_only_if_it_is_finer(catalog, tmp_path):
    rows = pa.table({"id": [1, 2, 3], "a": [1, 1, 2], "b": [1, 2, 1]})
    table = catalog.create_table("shop.t", rows.schema)
    options = {"table": "iceberg:lake.shop.t", "replace_partitions": True}
    pq.write_table(pa.table({"id": [9], "a": [1], "b": [1]}), source := tmp_path / "in.parquet")
    with pytest.raises(OutputError, match=r"is not partitioned.*use `replace_rows`"):
        copy(source, tmp_path / "0", **options)
    table.update_spec().add_identity("a").add_identity("b").commit()
    table.append(rows)
    table.update_spec().remove_field("b").commit()
    copy(source, tmp_path / "1", **options)  # the finer partitions lie within the new one
    table.refresh().update_spec().add_field("id", "bucket[2]", "bucket").commit()
    with pytest.raises(OutputError, match=r"committed nothing: .*earlier partition spec.*_rows`$"):
        copy(source, tmp_path / "2", **options)
    assert sorted(table.refresh().scan().to_arrow()["id"].to_pylist()) == [3, 9]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [
        ("hour", "day", [3, 4, 5, 6]),
        pytest.param("hour", "month", [4, 5, 6], marks=pytest.mark.nightly),
        pytest.param("day", "year", [5, 6], marks=pytest.mark.nightly),
        pytest.param("identity", "day", [3, 4, 5, 6], marks=pytest.mark.nightly),
        ("month", "day", None),
    ],
)
def test_files_of_an_earlier_time_unit_are_replaced_only_if_it_is_finer(
    before, after, kept, catalog, tmp_path
):
    times = ["1969-12-31T23", "1969-12-31T00", "1969-12-30T23", "1969-11-30T23", "1970-01-01", None]
    rows = pa.table({"id": range(1, 7), "at": pa.array(times).cast(pa.timestamp("us"))})
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("at", before, "old").commit()
    pq.write_table(rows, source := tmp_path / "in.parquet")
    copy(source, tmp_path / "0", table="iceberg:lake.shop.t")
    table.refresh().update_spec().remove_field("old").add_field("at", after, "new").commit()
    pq.write_table(rows[:1].set_column(0, "id", [[9]]), source)
    with pytest.raises(OutputError, match="earlier partition") if kept is None else nullcontext():
        copy(source, tmp_path / "1", table="iceberg:lake.shop.t", replace_partitions=True)
    found = sorted(table.refresh().scan().to_arrow()["id"].to_pylist())
    assert found == (rows["id"].to_pylist() if kept is None else [*kept, 9])


def test_a_commit_without_a_response_may_have_been_applied(lake, monkeypatch):
    def time_out(*arguments, **options):
        raise TimeoutError

    monkeypatch.setattr(DeltaTable, "create_write_transaction", time_out)
    with pytest.raises(OutputError, match="failed: TimeoutError: check whether the table has"):
        replace_days(lake, [1], replace_partitions=True)


@pytest.mark.nightly
@pytest.mark.parametrize("command", ["map", "sql"])
def test_a_query_replaces_partitions_and_reports_it(lake, command):
    query = "select id * 10 as id, day from t"
    job = ["map", "--by=t=id", f"--sql={query}"] if command == "map" else ["sql", query]
    options = [f"--out={lake}/new", f"--table=delta:{lake}", "--replace-partitions", "--workers=1"]
    arguments = [*job, f"--input=t={lake}/day=1", *options, "--json"]
    printed = json.loads(subprocess.check_output([sys.executable, "-m", "laminar.cli", *arguments]))
    assert (printed["rows_removed"], printed["previous_version"]) == (2, 0)
    assert ids_of(lake) == [3, 10, 20]


@pytest.mark.parametrize("extension", ["parquet", "arrow"])
def test_a_folder_counts_the_rows_that_it_replaces(extension, tmp_path):
    def publish(run_id, **rows):
        options = {"overwrite": False, "append": True, "replace_partitions": True}
        with Staging(tmp_path / "out", run_id, **options) as staging:
            for value, count in rows.items():
                path = staging.place / f"p={value}" / part_name(0, run_id, extension)
                path.parent.mkdir()
                table = pa.table({"id": range(count)})
                with (pq.ParquetWriter if extension == "parquet" else pa.ipc.new_file)(
                    path, table.schema
                ) as writer:
                    writer.write_table(table)
            staging.publish()
        return staging.removal

    assert publish("0000000a", a=3, b=4, c=5) is None
    assert publish("0000000b", a=1, b=1, d=1) == Removal(7, True, None)
    next(tmp_path.glob("out/p=a/*")).write_bytes(b"damaged")
    assert publish("0000000c", a=1, c=1) == Removal(5, True, None, uncounted=1)


def test_a_derived_column_that_the_input_has_is_refused_with_its_name(lake):
    with pytest.raises(InputError, match="use `partition_by` day to keep its values"):
        copy(lake, lake.parent / "out", partition_by=("date(id) as day",))


@pytest.mark.nightly
def test_a_partition_of_a_folder_is_compacted_in_place(tmp_path):
    out, options = tmp_path / "out", {**OPTIONS, "partition_by": "day"}
    for ids in ([1, 2], [3, 4]):
        laminar.run_shuffle(
            pa.table({"id": ids, "day": ["a", "b"]}), out=out, append=True, **options
        )
    with pytest.raises(OutputError, match="which the run does not read"):
        laminar.run_shuffle(next(out.glob("day=a/*")), out=out, replace_partitions=True, **options)
    summary = laminar.run_shuffle(out / "day=a", out=out, replace_partitions=True, **options)
    assert (summary.rows_removed, summary.previous_version) == (2, None)
    assert summary.notes[-1] == f"removed 2 rows from {out} and added 2"
    assert [len(list((out / day).iterdir())) for day in ("day=a", "day=b")] == [1, 2]
    found = duckdb.sql(f"select id, day from '{out}/*/*.parquet' order by id").fetchall()
    assert found == [(1, "a"), (2, "b"), (3, "a"), (4, "b")]


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({}, "requires `partition_by` or `table`"),
        ({"table": "delta:t", "replace_rows": True}, "mutually exclusive"),
        ({"partition_by": "day", "overwrite": True}, "partitions` and `overwrite` are mutually"),
        (
            {"partition_by": "day", "out": "s3://b/x"},
            "partitions` requires a local folder.*`table`",
        ),
    ],
)
def test_options_that_conflict_with_replace_partitions_are_refused(options, why):
    with pytest.raises(ConfigError, match=why):
        laminar.run_shuffle("in", by="id", replace_partitions=True, **{"out": "out", **options})


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("transform", "kind", "values"),
    [
        ("identity", pa.binary(), [b"\xff", b""]),
        ("identity", pa.string(), ["", "~"]),
        ("identity", pa.uuid(), [b"a" * 16, b"b" * 16]),
        ("identity", pa.time64("us"), [1, 2]),
        ("day", pa.timestamp("us", "UTC"), [-1, 0]),
        ("hour", pa.timestamp("us"), [-1, 0]),
        ("bucket[16]", pa.int64(), [34, 1]),
        ("truncate[10]", pa.decimal128(9, 2), [Decimal("1.11"), Decimal("1.21")]),
    ],
)
def test_iceberg_partitions_of_every_transform_are_replaced(
    transform, kind, values, catalog, tmp_path
):
    rows = pa.table({"id": [1, 2], "x": pa.array(values, kind)})
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("x", transform, "p").commit()
    for run, part in enumerate([rows, rows[:1].set_column(0, "id", [[3]])]):
        pq.write_table(part, source := tmp_path / "in.parquet")
        copy(source, tmp_path / str(run), table="iceberg:lake.shop.t", replace_partitions=True)
    assert sorted(table.refresh().scan().to_arrow()["id"].to_pylist()) == [2, 3]
