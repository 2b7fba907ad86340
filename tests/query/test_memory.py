"""Queries on inputs ten times the memory limit, with real worker processes."""

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

import laminar
from benchmarks.batch.large_queries import QUERIES, keys_for, tables, write_tables
from laminar.io.memory_budget import MIB
from laminar.query.memory import Memory

TINY_BYTES = 8 * MIB
LEAST_BYTES = 64 * MIB
QUICK = {
    *("ORDER BY with LIMIT", "full join", "NOT IN, 100 rows", "GROUP BY"),
    *("count(*) and count(distinct)", "window"),
}


@pytest.fixture(autouse=True)
def any_limit(monkeypatch):
    """Ten times the least limit that users can set takes ten seconds per query."""
    monkeypatch.setattr("laminar.batch.request.sizing.MEMORY_LIMIT_BYTES_MIN", TINY_BYTES)


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    write_tables(folder := tmp_path_factory.mktemp("small"), keys_for(10 * TINY_BYTES), 20_000)
    return folder


@pytest.fixture(scope="module")
def large(tmp_path_factory):
    write_tables(folder := tmp_path_factory.mktemp("large"), keys_for(10 * LEAST_BYTES))
    return folder


def check(name, folder, limit_bytes, workers, threads):
    query, size = QUERIES[name], {"workers": workers, "threads": threads}
    result = laminar.sql(query.text, tables(folder), memory_limit_bytes=limit_bytes, **size)
    assert query.is_answer(result, keys_for(10 * limit_bytes))


@pytest.mark.sampled
@pytest.mark.parametrize(
    "name",
    [name if name in QUICK else pytest.param(name, marks=pytest.mark.nightly) for name in QUERIES],
)
@pytest.mark.slow
def test_two_tasks_share_a_tenth_of_the_input(name, small):
    check(name, small, TINY_BYTES, workers=1, threads=2)


@pytest.mark.nightly
@pytest.mark.parametrize(("workers", "threads"), [(1, 1), (2, 2)])
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_finishes_with_the_least_limit(name, workers, threads, large):
    check(name, large, LEAST_BYTES, workers, threads)


@pytest.mark.nightly
def test_a_sort_of_converted_input(small, tmp_path):
    for path in small.glob("*/*"):
        pyarrow.csv.write_csv(pq.read_table(path), tmp_path / f"{path.parent.name}{path.stem}.csv")
    query = QUERIES["ORDER BY"]
    options = {"csv": laminar.CsvOptions(types={"s": "string"}), "workers": 1, "threads": 2}
    result = laminar.sql(query.text, {"t": tmp_path}, memory_limit_bytes=TINY_BYTES, **options)
    assert query.is_answer(result, keys_for(10 * TINY_BYTES))


@pytest.mark.nightly
def test_groups_are_sorted_by_many_tasks_and_merged(small):
    text = "select k, s from t group by k, s order by k"
    result = laminar.sql(text, {"t": small}, workers=1, threads=2, memory_limit_bytes=TINY_BYTES)
    assert np.array_equal(result.read_all()["k"], np.arange(keys_for(10 * TINY_BYTES)))


@pytest.mark.nightly
def test_partitions_are_sized_for_a_text_among_many_narrow_columns(small, tmp_path):
    for name in "ab":
        table = pq.read_table(small / name)
        for number in range(30):
            table = table.append_column(f"c{number}", pa.array(np.zeros(len(table), np.int8)))
        (tmp_path / name).mkdir()
        pq.write_table(table, tmp_path / name / "0.parquet")
    check("inner join", tmp_path, TINY_BYTES, workers=1, threads=1)


@pytest.mark.parametrize(("column", "reader"), [("k", "parquet"), ("s", "arrow")])
def test_laminar_reads_row_groups_whose_columns_do_not_fit(column, reader, small, monkeypatch):
    monkeypatch.setattr(Memory, "row_group_bytes", 100_000)
    plan = laminar.sql(f"select distinct {column} from t", {"t": small}, explain=True)
    assert f"file_type={reader}" in plan
