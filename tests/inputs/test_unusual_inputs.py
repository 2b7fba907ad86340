"""Invariant: input that is unusual but valid gives the right result in every kind of job."""

import json
from itertools import islice

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

import laminar
from laminar import flow

ONE = {"by": "k", "workers": 1, "partitions": 1}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "in").mkdir()


def stream(out, table=None):
    sink = flow.delta(table.removeprefix("delta:")) if table else flow.parquet(out)
    flow.run(flow.read(flow.files("in")).write(sink), workers=1, store="state")


JOBS = {
    "shuffle": lambda **it: laminar.run_shuffle("in", **ONE, **it),
    "map": lambda **it: laminar.map_partitions(lambda t: t, inputs={"t": "in"}, **ONE, **it),
    "sql": lambda **it: laminar.sql("select * from t", {"t": "in"}, workers=1, **it),
    "flow": stream,
}


@pytest.mark.sampled
@pytest.mark.parametrize("job", JOBS)
@pytest.mark.slow
def test_sparse_json_fields(job, tmp_path):
    rows = [{"k": k, "m": {f"f{n}": n for n in range(k, 3_400, 20)}} for k in range(20)]
    (tmp_path / "in/a.jsonl").write_text("\n".join(map(json.dumps, rows)))
    JOBS[job](out="out")
    found = pq.read_table("out").sort_by("k")["m"].to_pylist()
    assert found == [{f"f{n}": None for n in range(3_400)} | row["m"] for row in rows]


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.slow
def test_names_that_differ_in_case_and_type(job):
    pq.write_table(pa.table({"k": [1], "s": [{"ID": "x"}]}), "in/a.parquet")
    pq.write_table(pa.table({"k": [2], "s": [{"id": 3}]}), "in/b.parquet")
    JOBS[job](out="out")
    found = pq.read_table("out").sort_by("k")["s"].to_pylist()
    assert found == [{"ID": "x", "id": None}, {"ID": None, "id": 3}]


@pytest.mark.slow
@pytest.mark.parametrize("job", ["shuffle", "map", "sql"])
def test_a_union_of_columns_that_differ_in_case_and_type(job):
    pq.write_table(pa.table({"k": [1], "ID": ["x"]}), "in/a.parquet")
    pq.write_table(pa.table({"k": [2], "id": [3]}), "in/b.parquet")
    JOBS[job](out="out", union_by_name=True)
    found = pq.read_table("out").sort_by("k").to_pydict()
    assert found == {"k": [1, 2], "ID": ["x", None], "id": [None, 3]}


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS)
def test_a_new_delta_table_with_untyped_columns(job, caplog, capfd):
    rows = [{"k": 1, "a": None, "b": [None], "c": {"d": None}}]
    pq.write_table(pa.Table.from_pylist(rows), "in/a.parquet")
    JOBS[job](out="table/run", table="delta:table")
    assert pq.read_table(DeltaTable("table").file_uris()).to_pylist() == rows
    assert "other values for them: 'a', 'b.element', 'c.d'" in caplog.text + capfd.readouterr().err


def test_a_function_that_takes_a_few_batches_at_a_time_from_one_iterator():
    def in_chunks(t):
        batches = iter(t)
        while chunk := list(islice(batches, 3)):
            yield from chunk

    laminar.map_partitions(in_chunks, inputs={"t": pa.table({"k": [1, 2]})}, out="out", **ONE)
    assert pq.read_table("out").to_pydict() == {"k": [1, 2]}


@pytest.mark.slow
@pytest.mark.parametrize("option", ["by", "partition_by"])
@pytest.mark.parametrize(("name", "warning"), [("N", "caseSensitive"), ("${x}", "substitute")])
def test_spark_keys_whose_names_get_a_warning(option, name, warning):
    rows = pa.table({"k": [1], "n": [2], name: [3]})
    summary = laminar.run_shuffle(rows, out="out", hash="spark", **ONE | {option: name})
    assert pq.read_table("out").to_pylist() == rows.to_pylist()
    assert f"`n` BIGINT, `{name}` BIGINT" in summary.create_table
    assert sum(warning in note for note in summary.notes) == 1


@pytest.mark.slow
def test_macros_whose_result_depends_only_on_the_row():
    where = "format_type(k, 0) = 'int4' and pg_sleep(0) is null"
    laminar.run_shuffle(pa.table({"k": [21, 23]}), out="out", where=where, **ONE)
    assert pq.read_table("out").to_pydict() == {"k": [23]}
