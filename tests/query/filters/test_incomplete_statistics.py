"""Invariant: a query gives the same rows as without statistics, page indexes and Bloom filters."""

import os
import random

import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import (
    BloomFilterProperties,
    ColumnProperties,
    WriterProperties,
    convert_to_deltalake,
    write_deltalake,
)
from pyiceberg.catalog.sql import SqlCatalog

import laminar
from laminar.errors import QueryError
from tests.query.filters.incomplete_statistics import (
    GROUP_ROWS,
    LONG_TEXT,
    PAGE_ROWS,
    differences,
    generate_rows,
    weaken_statistics,
)
from tests.query.mechanisms import with_scan_filters
from tests.query.workers import rows_of, run


def write_with_pyarrow(rows, path, rng):
    filtered = [name for name in rows.column_names if name != "b"]
    pq.write_table(
        rows,
        path,
        row_group_size=GROUP_ROWS,
        max_rows_per_page=PAGE_ROWS,
        write_batch_size=PAGE_ROWS,
        write_page_index=True,
        bloom_filter_options={name: {"ndv": 100} for name in filtered},
        store_decimal_as_integer=rng.random() < 0.5,
    )


def write_with_duckdb(rows, path, rng):
    with duckdb.connect() as connection:
        connection.from_arrow(rows).create("t")
        options = f"row_group_size {GROUP_ROWS}, parquet_version {rng.choice(['v1', 'v2'])}"
        connection.sql(f"copy t to '{path}' ({options})")


def write_with_polars(rows, path, rng):
    statistics = {name: rng.random() < 0.8 for name in ("min", "max", "null_count")}
    pl.DataFrame(rows).write_parquet(
        path, row_group_size=GROUP_ROWS, data_page_size=1024, statistics=statistics
    )


def write_with_deltalake(rows, path, _):
    columns = ColumnProperties(
        statistics_enabled="PAGE", bloom_filter_properties=BloomFilterProperties(True, ndv=100)
    )
    properties = WriterProperties(
        max_row_group_size=GROUP_ROWS,
        data_page_row_count_limit=PAGE_ROWS,
        write_batch_size=PAGE_ROWS,
        default_column_properties=columns,
    )
    table = path.parent.parent / "delta"
    signed = rows.set_column(rows.column_names.index("u"), "u", rows["u"].cast(pa.int64()))
    write_deltalake(table, signed, writer_properties=properties)
    [file] = table.glob("*.parquet")
    file.rename(path)


WRITERS = [write_with_pyarrow, write_with_duckdb, write_with_polars, write_with_deltalake]
SEEDS = [pytest.param(0, marks=pytest.mark.slow)]
SEEDS += [pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 40)]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("write", WRITERS)
def test_statistics_change_no_result(write, seed, tmp_path, monkeypatch):
    rng = random.Random(f"{write.__name__} {seed}")
    rows = generate_rows(rng)
    path = tmp_path / "t" / "0.parquet"
    path.parent.mkdir()
    write(rows, path, rng)
    if seed % 4 != 3:
        weaken_statistics(path, rng)
    if seed % 2 == 0:
        with_scan_filters(monkeypatch)
    assert list(differences(rows, path.parent, rng)) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select error from t order by id", ["", "", "Timeout", LONG_TEXT]),
        ("select id from t where error <> '' order by id", [2, 3]),
        ("select max(error) from t", [LONG_TEXT]),
    ],
)
def test_a_row_group_whose_maximum_is_too_long_to_record(text, expected, tmp_path):
    rows = pa.table({"id": range(4), "error": ["", "", "Timeout", LONG_TEXT]})
    pq.write_table(rows, tmp_path / "0.parquet", row_group_size=2)
    assert run(text, {"t": tmp_path}, workers=1).table[0].to_pylist() == expected


@pytest.mark.parametrize(
    ("pattern", "expected", "is_pruned"),
    [
        ("like 'b%'", ["b", "b_"], True),
        (r"like 'b\_'", ["b_"], True),
        ("like 'c\U0010ffff%'", ["c\U0010ffff!"], True),
        ("like '_'", ["B", "a", "b", "c"], False),
        ("ilike 'b'", ["B", "b"], False),
        ("not like 'b%'", ["B", "a", "c", "c\U0010ffff!"], False),
    ],
)
def test_the_prefix_of_a_pattern_skips_row_groups(pattern, expected, is_pruned, tmp_path):
    rows = pa.table({"s": ["B", "a", "b", "b_", "c", "c\U0010ffff!"]})
    pq.write_table(rows, tmp_path / "0.parquet", row_group_size=2)
    outcome = run(f"select s from t where s {pattern} order by s", {"t": tmp_path}, workers=1)
    assert outcome.table[0].to_pylist() == expected
    assert ("pruning" in outcome.mechanisms) == is_pruned


@pytest.mark.parametrize(
    ("condition", "writer", "is_indexed"),
    [
        ("id = 1", b"parquet-cpp", True),
        ("id in (1, 5, 6, 7) or s < 'a'", b"parquet-cpp", True),
        ("id = 1", b"another-one", False),
        ("f < 1.5", b"parquet-cpp", False),
        ("s is distinct from 'c'", b"parquet-cpp", False),
        ("id + 1 = 2", b"parquet-cpp", False),
    ],
)
def test_only_tested_conditions_and_writers_use_indexes(condition, writer, is_indexed, tmp_path):
    path = tmp_path / "0.parquet"
    pq.write_table(pa.table({"id": [1, 2], "s": ["b", "c"], "f": [1.0, 2.0]}), path)
    path.write_bytes(path.read_bytes().replace(b"parquet-cpp", writer))
    outcome = run(f"select id from t where {condition}", {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(1,)]
    assert ("indexes" in outcome.mechanisms) == is_indexed


@pytest.mark.slow
@pytest.mark.parametrize("condition", ["id >= 2", "id >= 2 and s is null"])
def test_a_recursion_skips_row_groups_only_by_tested_conditions(condition, tmp_path):
    path = tmp_path / "0.parquet"
    pq.write_table(pa.table({"id": range(4), "s": [0, 0, None, None]}), path, row_group_size=2)
    end = pq.read_metadata(path).row_group(1).column(0).dictionary_page_offset
    damaged = bytearray(path.read_bytes())
    damaged[4:end] = bytes(end - 4)  # only the last row group can be read
    path.write_bytes(damaged)
    step = f"select id + 1 from r join t on id = n where {condition}"
    text = f"with recursive r(n) as (select 2 union all {step}) select n from r order by n"
    if "null" in condition:
        with pytest.raises(QueryError, match="Parquet"):
            run(text, {"t": tmp_path}, workers=1)
    else:
        assert rows_of(run(text, {"t": tmp_path}, workers=1).table) == [(2,), (3,), (4,)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["iceberg", "delta"])
def test_wrong_bounds_in_the_log_of_a_table_lose_no_row(kind, tmp_path):
    path = tmp_path / "t" / "part-00000-0a-c000.snappy.parquet"
    path.parent.mkdir()
    rows = pa.table({"s": ["A", "A", LONG_TEXT, "B"]})
    pq.write_table(rows, path, row_group_size=2)
    os.utime(path, (1, 1))
    table = path.parent
    if kind == "delta":
        convert_to_deltalake(table)
    else:
        with SqlCatalog("test", uri="sqlite:///:memory:", warehouse=tmp_path.as_uri()) as catalog:
            catalog.create_namespace("lake")
            iceberg = catalog.create_table("lake.t", rows.schema)
            iceberg.add_files([path.as_uri()])
            table = iceberg.metadata_location
    for text, where in ("select s from t where s = 'B'", None), ("select s from t", "s = 'B'"):
        assert rows_of(run(text, {"t": table}, workers=1, where=where).table) == [("B",)]


@pytest.mark.slow
def test_a_wrong_null_count_in_a_converted_table_loses_no_row(tmp_path):
    """Spark omits the count of a row group with a long text, which the conversion takes for 0."""
    pq.write_table(pa.table({"id": [1, 2], "s": ["A", None]}), tmp_path / "part-0.parquet")
    os.utime(tmp_path / "part-0.parquet", (1, 1))
    convert_to_deltalake(tmp_path)
    [log] = tmp_path.glob("_delta_log/*.json")
    assert r"\"s\":1" in log.read_text()
    log.write_text(log.read_text().replace(r"\"s\":1", r"\"s\":0"))
    outcome = run("select id from t where s is null", {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(2,)]


@pytest.mark.slow
def test_the_log_of_a_table_that_a_job_has_created_skips_files_by_text(tmp_path):
    rows = pa.table({"s": list("abcdefgh")})
    laminar.run_shuffle(rows, by="s", partitions=64, table=f"delta:{tmp_path}/t", workers=1)
    for path in tmp_path.glob("t/*/*.parquet"):
        if not {"a"} & set(pq.read_table(path)["s"].to_pylist()):
            path.write_bytes(bytes(path.stat().st_size))  # so that its footer cannot be read
    outcome = run("select s from t where s = 'a'", {"t": tmp_path / "t"}, workers=1)
    assert rows_of(outcome.table) == [("a",)]


@pytest.mark.slow
@pytest.mark.parametrize("ids", [range(77, 78), range(200)], ids=str)
def test_a_join_without_keys_broadcasts_the_few_filtered_rows_of_a_large_table(ids, tmp_path):
    pq.write_table(pa.table({"id": np.arange(1_500_000)}), tmp_path / "0.parquet")
    condition = f"= {ids[0]}" if len(ids) == 1 else f"< {ids.stop}"
    text = f"select count(*) from t a join t b on a.id < b.id where b.id {condition}"
    outcome = run(text, {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(sum(ids),)]
    assert max(stage.rows for stage in outcome.sizes) < max(100, len(ids) + 1)


@pytest.mark.slow
def test_a_join_without_keys_broadcasts_no_larger_table_on_a_guess(tmp_path):
    inputs = {"a": tmp_path / "a.parquet", "b": tmp_path / "b.parquet"}
    for name, count in ("a", 1_200_000), ("b", 2_000_000):
        ids = np.arange(count)
        states = pa.array(["new", "old"]).take((ids > 1).astype(int))
        pq.write_table(
            pa.table({"id": ids, "state": states, "gone": pa.nulls(count, pa.int8())}), inputs[name]
        )
    conditions = "a.state not like 'o%' and b.gone is null and b.state like '%d'"
    conditions += " and b.state like 'ol%' and b.state like '%l%' and upper(b.state) = 'OLD'"
    outcome = run(f"select count(*) from a join b on a.id + 2 > b.id where {conditions}", inputs)
    assert rows_of(outcome.table) == [(1,)]
    assert max(stage.rows for stage in outcome.sizes) < 100
