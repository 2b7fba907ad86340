"""End-to-end runs with worker processes."""

import json
import os
import random
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from laminar import FunctionError, HashPartitioner, map_partitions, run_shuffle
from laminar.compute.function import Query
from tests.compute.queries import ALL, KEYS, QUERIES, expected, found, write_inputs

SMALL_LIMIT = 64 << 20


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    return write_inputs(tmp_path_factory.mktemp("inputs"), 10_000)


def test_a_join_survives_a_worker_that_dies_in_the_function(inputs, tmp_path):
    calls, seen = [], []

    def join(orders, items):
        calls.append(1)
        if len(calls) == 2:  # after a partition's file was written
            with suppress(FileExistsError):
                (tmp_path / "killed").touch(exist_ok=False)
                os.kill(os.getpid(), signal.SIGKILL)
        return duckdb.connect().sql(QUERIES["join"])

    out = tmp_path / "out"
    summary = map_partitions(
        join, inputs=inputs, by=KEYS, out=out, partitions=5, workers=2, on_progress=seen.append
    )
    assert found(out) == expected(inputs, QUERIES["join"])
    assert (summary.rows, summary.bytes_spilled) == (len(found(out)), 0)
    assert seen[-1].computed == (5, 5)
    assert "while computing partition" in seen[-1].losses[0]


@pytest.mark.slow
def test_the_command_equals_duckdb(inputs, tmp_path):
    (tmp_path / "names.csv").write_text(
        "query,wanted\n" + "".join(f"{q},1\n{q},0\n" for q in QUERIES) + "too,many,fields\n"
    )
    command = f"""map --input orders={inputs["orders"]} --by orders=id
        --input items={inputs["items"]} --by items=order_id
        --input names=names.csv --broadcast names --where 'names=wanted = 1' --select names=query
        --bad-rows names=bad.jsonl --csv-types names=query=text
        --out out --partitions 3 --workers 1 --json --dashboard
        --sql "from ({ALL}) join names using (query)" """
    run = subprocess.run(
        [sys.executable, "-m", "laminar.cli", *shlex.split(command)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    assert found(tmp_path / "out") == expected(inputs)
    assert json.loads(run.stdout)["partitions"] == 3
    assert "too,many,fields" in (tmp_path / "bad.jsonl").read_text()
    assert "3 of 3 partitions computed" in run.stderr


def test_without_out_the_result_is_a_stream(tmp_path, monkeypatch):
    def matches(left, right):
        keys = [set(one.read_all()["k"].to_pylist()) for one in (left, right)]
        return pa.table({"k": [int(key) for key in keys[0] & keys[1]]})  # null type when empty

    monkeypatch.setenv("TMPDIR", str(tmp_path))
    right = pa.table({"k": [Decimal("1.0"), Decimal("2.5"), Decimal("7.0")]})
    inputs = {"left": pa.table({"k": range(9)}), "right": right}
    result = map_partitions(matches, inputs, by="k", partitions=16, workers=1)
    assert result.read_all().sort_by("k") == pa.table({"k": [1, 7]})
    assert not os.listdir(tmp_path)


def test_an_exception_fails_the_run_with_its_traceback(inputs, tmp_path):
    def broken(items):
        yield items
        raise ValueError("no good")

    with pytest.raises(FunctionError, match=r"(?s)partition 0:\nTraceback.*in broken.*: no good$"):
        map_partitions(
            broken, {"items": inputs["items"]}, by="price", out=tmp_path / "out", workers=1
        )
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_the_function_cannot_read_the_workers_messages():
    def read(rows):
        child = subprocess.run(["cat"], capture_output=True, text=True, check=True, timeout=30)
        return pa.table({"read": [child.stdout + sys.stdin.read()]})

    result = map_partitions(read, {"rows": pa.table({"k": [1]})}, by="k", workers=1)
    assert result.read_all().to_pydict() == {"read": [""]}


INTERRUPTED = """
import os, signal, sys, time, laminar

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.siginterrupt(signal.SIGINT, False)  # as importing polars does


def hang(items, driver=os.getpid()):
    os.kill(driver, signal.SIGINT)
    time.sleep(3600)


try:
    laminar.map_partitions(hang, {"items": sys.argv[1]}, by="price", out="out", workers=1)
except KeyboardInterrupt:
    print("interrupted")
"""


@pytest.mark.slow
def test_ctrl_c_ends_the_run_although_a_library_restarts_system_calls(inputs, tmp_path):
    command = [sys.executable, "-c", INTERRUPTED, inputs["items"]]
    assert subprocess.check_output(command, cwd=tmp_path, timeout=60) == b"interrupted\n"
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_results_of_different_schemas_publish_nothing(inputs, tmp_path):
    def varying(items):
        return pa.table({f"pid{os.getpid()}": [1]})

    with pytest.raises(FunctionError, match=r"different schemas: partition \d has 'pid"):
        map_partitions(
            varying, {"items": inputs["items"]}, by="price", out=tmp_path / "out", workers=2
        )
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_an_input_that_only_looks_partitioned_is_shuffled(tmp_path):
    rows = pa.record_batch({"k": range(100)})
    (tmp_path / "in").mkdir()
    for partition, part in HashPartitioner(["k"], ["a", "b"], 2, placement=[0, 1]).split(rows):
        with pa.ipc.new_stream(tmp_path / f"in/part-0000{partition}-ab.arrow", rows.schema) as file:
            file.write(part)
            file.write(rows)

    def distinct(rows):
        return pa.table({"k": rows.read_all()["k"].unique()})

    summary = map_partitions(
        distinct, {"rows": tmp_path / "in"}, by="k", out=tmp_path / "out", workers=1
    )
    assert found(tmp_path / "out")["k"].to_pylist() == list(range(100))
    assert "must be shuffled" in summary.notes[-1]


@pytest.mark.nightly
@pytest.mark.parametrize("names", [["items"], ["items", "orders"]])
def test_partitioned_inputs_are_not_shuffled_again(inputs, tmp_path, names):
    for name in names:
        run_shuffle(inputs[name], by=KEYS[name], out=tmp_path / name, partitions=5)
    seen, given = [], inputs | {name: tmp_path / name for name in names}
    map_partitions(Query(ALL), given, by=KEYS, out=tmp_path / "out", on_progress=seen.append)
    assert found(tmp_path / "out") == expected(inputs)
    assert seen[-1].rows_read == (0 if "orders" in names else 2_500)


@pytest.mark.nightly
def test_results_are_added_to_a_partitioned_delta_table(tmp_path):
    from deltalake import DeltaTable

    rows = pa.table({"k": [1, 2], "ts": [datetime(2026, 1, day, tzinfo=UTC) for day in (1, 2)]})
    options = {"partition_by": "date(ts) as day", "table": f"delta:{tmp_path}", "partitions": 8}
    map_partitions(lambda rows: rows, {"rows": rows}, by="k", out=tmp_path / "run", **options)
    stored = DeltaTable(tmp_path).to_pyarrow_table(engine="datafusion").sort_by("k")
    assert stored.to_pydict() == rows.to_pydict() | {"day": [date(2026, 1, 1), date(2026, 1, 2)]}


@pytest.mark.nightly
def test_results_follow_the_field_ids_and_buckets_of_an_iceberg_table(tmp_path, monkeypatch):
    from pyiceberg import catalog
    from pyiceberg.utils.config import Config

    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__URI", f"sqlite:///{tmp_path}/catalog.db")
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__WAREHOUSE", tmp_path.as_uri())
    monkeypatch.setattr(catalog, "_ENV_CONFIG", Config())
    with catalog.load_catalog("lake") as lake:
        lake.create_namespace("db")
        table = lake.create_table("db.t", pa.schema({"k": pa.int64(), "n": pa.int64()}))
        table.update_spec().add_field("k", "bucket[3]").commit()
        query, rows = Query("select -k as n, k from rows"), pa.table({"k": range(20)})
        options = {"table": "iceberg:lake.db.t", "partitions": 2, "workers": 1}
        map_partitions(query, {"rows": rows}, by="k", out=tmp_path / "run", **options)
        assert table.refresh().scan().count() == 20
        assert table.scan("k = 7").to_arrow().to_pylist() == [{"k": 7, "n": -7}]


@pytest.fixture(scope="module")
def large(tmp_path_factory):
    """Inputs that spill at the small limit, the expected result, and the duration of a run."""
    folder = tmp_path_factory.mktemp("large")
    inputs = write_inputs(folder, 200_000, note_bytes=512)
    summary = map_partitions(Query(ALL), inputs, by=KEYS, out=folder / "out", workers=2)
    return inputs, expected(inputs), summary.seconds


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(30))
def test_a_run_survives_a_worker_kill_at_a_random_moment(large, tmp_path, seed):
    inputs, expected_rows, seconds = large
    rng, seen, spills = random.Random(seed), [], seed % 2 == 1

    def kill():
        with suppress(ProcessLookupError):
            os.kill(rng.choice(seen[0].pids), signal.SIGKILL)

    def watch(snapshot):
        seen.append(snapshot)
        if len(seen) == 1:
            timer.start()

    while not (seen and seen[-1].losses):  # repeat a run that ended before the kill
        seen.clear()
        timer = threading.Timer(rng.uniform(0, seconds), kill)
        try:
            summary = map_partitions(
                Query(ALL),
                inputs,
                by=KEYS,
                out=tmp_path / "out",
                overwrite=True,
                workers=2,
                memory_limit_bytes=SMALL_LIMIT if spills else 1 << 30,
                on_progress=watch,
            )
        finally:
            timer.cancel()
        assert found(tmp_path / "out") == expected_rows
        assert (summary.bytes_spilled > 0) == spills
        assert os.listdir(tmp_path) == ["out"]
