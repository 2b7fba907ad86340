"""The order in which the changes of a key reach a keyed sink."""

from functools import partial

import deltalake
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.time_index import HELD_BYTES_MAX
from laminar.flow.control.source_outputs import outputs_by_source
from laminar.flow.execution_plan import make_plan
from tests.flow.staging.targets import add_file, on, on_all, run

slow = pytest.mark.slow
IS_ODD = pc.field("odd")
PASSING_STEPS = [
    lambda rows: rows.map(lambda batch: batch),
    lambda rows: rows.filter(pc.field("n") >= 0),
    lambda rows: rows.filter(IS_ODD).union(rows.filter(~IS_ODD)),
    lambda rows: rows.key_by("n").deduplicate(),
    lambda rows: rows.key_by("k", "n").deduplicate(),
]


def test_a_job_keeps_the_last_change_of_each_key_or_is_refused():
    outcomes = set()
    for seed in range(60):
        rng = np.random.default_rng(seed)
        numbers = np.arange(120)
        times = pa.array(numbers, pa.timestamp("s"))
        keys = rng.integers(8, size=len(numbers))
        changes = pa.table({"k": keys, "n": numbers, "odd": numbers % 2 == 1, "time": times})
        rows = flow.read(flow.batches(iter))
        rows = [rows, rows.event_time("time"), rows.processing_time()][seed % 3]
        try:
            if rng.integers(3) == 0:
                rows = rows.key_by("k").fold(lambda state, batch: batch, {"unused": pa.int64()})
            for index in rng.integers(len(PASSING_STEPS), size=rng.integers(3)):
                rows = PASSING_STEPS[index](rows)
            job = rows.write(flow.database("t.db", "t", key="k"))
        except ConfigError:
            outcomes.add(("refused", seed % 3))
            continue
        tester = flow.JobTester(job, workers=3)
        for batch in changes.to_batches(40):
            tester.send(batch)
        tester.finish()
        written = tester.output()
        if make_plan(job).stages[-1].outputs[0].version:
            written = written.sort_by("time")
        table = {row["k"]: row["n"] for row in written.to_pylist()}
        assert table == dict(zip(keys.tolist(), numbers.tolist(), strict=True)), seed
        outcomes.add(("right", seed % 3))
    assert outcomes == {("right", 0), ("right", 1), ("right", 2), ("refused", 0), ("refused", 2)}


@slow
@on("sqlite")
def test_a_window_on_the_same_folder_does_not_reorder_a_large_backlog(target, tmp_path):
    (tmp_path / "in").mkdir()
    padding = np.random.default_rng(0).bytes(HELD_BYTES_MAX // 2)
    for number, second in enumerate([7200, 3600, 0]):
        time = pa.array([second], pa.timestamp("s"))
        rows = pa.table({"k": [1], "v": [number], "time": time, "padding": [padding]})
        pq.write_table(rows, tmp_path / f"in/{number}.parquet")
    rows = flow.read(flow.folder(tmp_path / "in"))
    changes = rows.map(lambda batch: batch.select(["k", "v"])).write(target.sink(key="k"))
    counts = rows.event_time("time").key_by("k").window(60).aggregate(n="count")
    job = flow.combine(changes, counts.write(flow.parquet(tmp_path / "out")))
    run(job, tmp_path, available_now=True)
    assert target.rows() == [(1, 2)]
    closed_windows = pq.read_table(tmp_path / "out")["window"].to_pylist()
    assert sorted(window.hour for window in closed_windows) == [0, 1]


@slow
@on("sqlite")
@pytest.mark.parametrize("source", ["files", "folder", "table", "files of a table", "last"])
def test_the_change_in_the_last_file_or_commit_wins(target, tmp_path, source):
    for number in range(12):
        keys = range(number, 12)
        if "table" in source:
            rows = pa.table({"k": keys, "v": [number] * len(keys)})
            deltalake.write_deltalake(tmp_path / "in", rows, mode="append")
        else:
            add_file(tmp_path, *(f"{key},{number}" for key in keys))
    read = flow.files if "files" in source else flow.folder
    rows = flow.read(read(tmp_path / "in")).map(lambda it: it.append_column("same", it["k"]))
    if source == "last":
        rows = rows.key_by("k").aggregate(v=("v", "last"))
    job = rows.write(target.sink(key="k", version="same" if source == "folder" else None))
    assert "warning" not in run(job, tmp_path, workers=3, available_now=True)
    assert {row[:2] for row in target.rows()} == {(key, key) for key in range(12)}


@slow
@on("sqlite")
def test_files_of_a_compacted_table_need_another_order(target, tmp_path):
    for number in range(3):
        deltalake.write_deltalake(
            tmp_path / "in", pa.table({"k": [1], "v": [number]}), mode="append"
        )
    deltalake.DeltaTable(tmp_path / "in").optimize.compact()
    rows = flow.read(flow.files(tmp_path / "in"))
    with pytest.raises(InputError, match=r"rows were rewritten.*version="):
        run(rows.write(target.sink(key="k")), tmp_path)
    for _ in range(2):
        run(rows.write(target.sink(key="k", version="v")), tmp_path)
    assert target.rows() == [(1, 2)]


@slow
@on("sqlite")
def test_an_overwritten_table_below_the_input_has_the_order_of_its_commits(target, tmp_path):
    for number in range(8):
        rows = pa.table({"k": [1], "v": [number]})
        deltalake.write_deltalake(
            tmp_path / "in/t", rows, mode="append" if number > 1 else "overwrite"
        )
    run(flow.read(flow.files(tmp_path / "in")).write(target.sink(key="k")), tmp_path)
    assert target.rows() == [(1, 7)]


def test_a_running_aggregate_cannot_be_part_of_the_key():
    totals = flow.read(flow.batches(iter)).key_by("k").aggregate(n="count")
    with pytest.raises(ConfigError, match="each update would add a row"):
        totals.write(flow.delta("table", key=["k", "n"]))


def test_a_step_by_another_key_before_a_sink_without_an_order_is_refused():
    rows, sink = flow.read(flow.batches(iter)), flow.delta("table", key=["k", "day"])
    with pytest.raises(ConfigError, match="the step by event does not keep"):
        rows.key_by("event").deduplicate().write(sink)
    with pytest.raises(ConfigError, match="the join by k does not keep"):
        rows.key_by("k").join(rows.key_by("k")).write(sink)
    rows.key_by("k").deduplicate().write(sink)
    rows.key_by("event").deduplicate().write(flow.delta("table", key="k", version="v"))
    totals = rows.key_by("k", "day", "item").aggregate(n="count")
    with pytest.raises(ConfigError, match="the step by k, day, item does not keep"):
        totals.map(lambda batch: batch.drop_columns("item")).write(sink)


def test_a_union_of_the_results_of_one_stream_is_refused():
    rows, sink = flow.read(flow.batches(iter)), flow.delta("table", key="k")
    counts = rows.key_by("k").aggregate(n="count")
    with pytest.raises(ConfigError, match="a union does not keep"):
        counts.union(rows.filter(IS_ODD).key_by("k").aggregate(n="count")).write(sink)
    source = flow.batches(iter)
    with pytest.raises(ConfigError, match="a union does not keep"):
        flow.read(source).union(flow.read(source)).write(sink)
    counts.union(flow.read(source)).any_order().write(sink)
    rows.union(rows).key_by("k").aggregate(n="count").write(sink)


def test_changes_that_have_lost_their_event_time_need_a_version():
    timed = flow.read(flow.batches(iter)).event_time("time")
    rows = timed.map(lambda batch: batch.drop_columns("time"))
    changes = {"k": [1], "v": [2], "time": pa.array([0], pa.timestamp("s"))}
    with pytest.raises(ConfigError, match="'time', which a function has dropped"):
        flow.JobTester(rows.write(flow.delta("table", key="k"))).send(changes)
    tester = flow.JobTester(rows.write(flow.delta("table", key="k", version="v")))
    tester.send(changes)
    assert tester.output().to_pylist() == [{"k": 1, "v": 2}]


def test_only_a_source_whose_order_reaches_a_keyed_sink_is_read_in_order():
    def is_read_in_order(*jobs):
        (outputs,) = outputs_by_source(make_plan(flow.combine(*jobs))).values()
        return outputs.has_one_reader

    rows, sink = flow.read(flow.batches(iter)), flow.database("t.db", "t", key="k")
    best = rows.key_by("k").at_end().top(1, "v")
    assert is_read_in_order(best.write(sink))
    assert not is_read_in_order(best.key_by("k").aggregate(n="count").write(sink))
    for stream in (rows, rows.event_time("time")):
        assert is_read_in_order(stream.write(sink))
        for keyed in (stream.key_by("k"), stream.any_order().key_by("k")):
            for step in (keyed.deduplicate(), keyed.aggregate(v=("v", "last"))):
                is_ordered = not keyed.stream.accepts_any_order
                assert is_read_in_order(step.write(flow.parquet("out"))) == is_ordered


def test_event_time_does_not_order_rows_that_a_step_gives_the_same_time():
    rows = flow.read(flow.batches(iter)).event_time("time")
    counts = rows.key_by("k", "item").window(60).aggregate(n="count")
    for simultaneous in (counts, rows.key_by("k").join(rows.key_by("k"), within=5)):
        keyed = simultaneous.key_by("k")
        for step in (keyed.deduplicate, partial(keyed.aggregate, v=("v", "last"))):
            with pytest.raises(ConfigError, match="does not keep: call any_order"):
                step()
        with pytest.raises(ConfigError, match="does not keep: pass version="):
            simultaneous.write(flow.delta("table", key="k"))
    counts.write(flow.delta("table", key=["k", "item"]))
    rows.key_by("item").join_asof(rows.key_by("item")).write(flow.delta("table", key="k"))


def test_a_ranking_whose_rank_is_not_in_the_key_is_refused():
    shops = flow.read(flow.batches(iter)).key_by("shop")
    with pytest.raises(ConfigError, match="give it rank="):
        shops.top(2, "price").write(flow.delta("table", key=["shop", "item"]))
    with pytest.raises(ConfigError, match="no ties="):
        shops.top(1, "price", ties=True).write(flow.delta("table", key="shop"))
    shops.top(2, "price", rank="rank").write(flow.delta("table", key=["shop", "rank"]))
    shops.at_end().top(2, "price").write(flow.delta("table", key=["shop", "item"]))
    shops.top(1, "price").write(flow.delta("table", key="shop"))


@slow
@on_all
@pytest.mark.parametrize("order", ["version", "event time"])
def test_an_older_change_neither_overwrites_nor_brings_back_a_key(target, tmp_path, order):
    rng = np.random.default_rng(len(order))
    keys, gone = rng.integers(30, size=120), rng.random(120) < 0.4
    times = pa.array(np.arange(120), pa.timestamp("ms", "UTC"))
    changes = pa.table({"k": keys, "v": np.arange(120), "time": times, "gone": gone})
    rows = flow.read(flow.folder(tmp_path / "in"))
    rows = rows.event_time("time") if order == "event time" else rows
    job = rows.write(target.sink(key="k", deleted="gone", version={"version": "v"}.get(order)))
    (tmp_path / "in").mkdir()
    for number, positions in enumerate(np.split(rng.permutation(120), 3)):
        pq.write_table(changes.take(positions), tmp_path / f"in/{number}.parquet")
        run(job, tmp_path, workers=1 + number % 2, available_now=True)
    last = {row["k"]: row for row in changes.to_pylist()}
    expected = {(key, row["v"]) for key, row in last.items() if not row["gone"]}
    assert {row[:2] for row in target.rows()} == expected


def test_deleted_keys_are_remembered_across_types_and_rows_that_the_sink_rejects():
    sink = flow.delta("table", key="k", version="v", deleted="gone")
    tester = flow.JobTester(flow.read(flow.batches(iter)).write(sink))
    tester.send(
        {"k": pa.array([1, 1, None, 2], pa.int32()), "v": [5, 3, 9, None], "gone": [True] * 4}
    )
    tester.restart(2)
    versions = pa.array([4, 5, None, 0], pa.int8())
    tester.send({"k": [1, 1, 1, 2], "v": versions, "gone": [False, False, False, None]})
    written = {(row["k"], row["v"]) for _, batch in tester._written for row in batch.to_pylist()}
    assert written == {(1, 5), (None, 9), (2, None), (1, None), (2, 0)}
    assert tester.state_rows == 1


def test_a_change_whose_event_time_is_null_needs_a_version():
    rows = flow.read(flow.batches(iter)).event_time("time")
    changes = {"k": [1, 1], "v": [1, 2], "time": pa.array([0, None], pa.timestamp("s"))}
    with pytest.raises(InputError, match="'time', which has a null"):
        flow.JobTester(rows.write(flow.delta("table", key="k"))).send(changes)
    tester = flow.JobTester(rows.write(flow.delta("table", key="k", version="v")))
    tester.send(changes)
    tester.finish()
    assert tester.output()["v"].to_pylist()[-1] == 2
