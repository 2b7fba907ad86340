"""The order in which the changes of a key reach a keyed sink."""

import warnings
from datetime import UTC, datetime, timedelta

import deltalake
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.watching.backlog import HELD_BYTES_MAX
from laminar.flow.control.source_outputs import outputs_by_source
from laminar.flow.execution_plan import make_plan
from tests.flow.staging.targets import add_file, on, run

slow = pytest.mark.slow
IS_ODD = pc.field("odd")
PASSING_STEPS = [
    lambda rows: rows.map(lambda batch: batch),
    lambda rows: rows.filter(pc.field("n") >= 0),
    lambda rows: rows.filter(IS_ODD).union(rows.filter(~IS_ODD)),
    lambda rows: rows.key_by("n").deduplicate(),
    lambda rows: rows.key_by("k", "n").deduplicate(),
]


def test_a_job_keeps_the_last_change_of_each_key_or_gets_a_warning():
    outcomes = set()
    for seed in range(60):
        rng = np.random.default_rng(seed)
        numbers = np.arange(120)
        times = pa.array(numbers // 30, pa.timestamp("s"))  # most rows of a key tie
        keys = rng.integers(8, size=len(numbers))
        changes = pa.table({"k": keys, "n": numbers, "odd": numbers % 2 == 1, "time": times})
        rows = flow.read(flow.batches(iter))
        rows = [rows, rows.event_time("time"), rows.processing_time()][seed % 3]
        if rng.integers(3) == 0:
            rows = rows.key_by("k").fold(lambda state, batch: batch, {"unused": pa.int64()})
        for index in rng.integers(len(PASSING_STEPS), size=rng.integers(3)):
            rows = PASSING_STEPS[index](rows)
        with warnings.catch_warnings(record=True, action="always") as caught:
            job = rows.write(flow.database("t.db", "t", key="k"))
        tester = flow.JobTester(job, workers=3)
        for batch in changes.to_batches(40):
            tester.send(batch)
        tester.finish()
        table = {row["k"]: row["n"] for row in tester.output().to_pylist()}
        is_right = table == dict(zip(keys.tolist(), numbers.tolist(), strict=True))
        assert is_right or caught, seed
        outcomes.add((is_right, bool(caught)))
    assert outcomes >= {(True, False), (False, True)}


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
@pytest.mark.parametrize("source", ["files", "folder", "table", "last"])
def test_the_change_in_the_last_file_or_commit_wins(target, tmp_path, source):
    for number in range(12):
        keys = range(number, 12)
        if source == "table":
            rows = pa.table({"k": keys, "v": [number] * len(keys)})
            deltalake.write_deltalake(tmp_path / "in", rows, mode="append")
        else:
            add_file(tmp_path, *(f"{key},{number}" for key in keys))
    read = flow.files if source == "files" else flow.folder
    rows = flow.read(read(tmp_path / "in")).map(lambda it: it.append_column("same", it["k"]))
    if source == "last":
        rows = rows.key_by("k").aggregate(v=("v", "last"))
    job = rows.write(target.sink(key="k", version="same" if source == "folder" else None))
    assert "warning" not in run(job, tmp_path, workers=3, available_now=True)
    assert {row[:2] for row in target.rows()} == {(key, key) for key in range(12)}


def test_a_step_by_another_key_before_a_sink_without_an_order_gets_a_warning():
    rows, sink = flow.read(flow.batches(iter)), flow.delta("table", key=["k", "day"])
    with pytest.warns(UserWarning, match="the step by event does not keep the order"):
        rows.key_by("event").deduplicate().write(sink)
    with pytest.warns(UserWarning, match="the step by k does not keep the order"):
        rows.key_by("k").join(rows.key_by("k")).write(sink)
    rows.key_by("k").deduplicate().write(sink)
    rows.key_by("event").deduplicate().write(flow.delta("table", key="k", version="v"))
    totals = rows.key_by("k", "day", "item").aggregate(n="count")
    with pytest.warns(UserWarning, match="the step by k, day, item does not keep the order"):
        totals.map(lambda batch: batch.drop_columns("item")).write(sink)


def test_a_union_of_the_results_of_one_stream_gets_a_warning():
    rows, sink = flow.read(flow.batches(iter)), flow.delta("table", key="k")
    counts = rows.key_by("k").aggregate(n="count")
    with pytest.warns(UserWarning, match="a union merges branches"):
        counts.union(rows.filter(IS_ODD).key_by("k").aggregate(n="count")).write(sink)
    source = flow.batches(iter)
    with pytest.warns(UserWarning, match="a union merges branches"):
        flow.read(source).union(flow.read(source)).write(sink)
    counts.union(flow.read(source)).write(sink)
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
        return outputs.has_changes

    rows, sink = flow.read(flow.batches(iter)), flow.database("t.db", "t", key="k")
    unique = rows.key_by("k").deduplicate()
    assert is_read_in_order(unique.write(sink))
    assert not is_read_in_order(unique.key_by("k").aggregate(n="count").write(sink))
    timed = rows.event_time("time").write(sink)
    assert not is_read_in_order(timed, unique.write(flow.parquet("out")))


def test_rows_that_may_be_out_of_time_order_get_a_warning():
    rows = flow.read(flow.batches(iter)).event_time("time", lateness=60)
    with pytest.warns(UserWarning, match="pass version='time'"):
        rows.write(flow.delta("table", key="k"))
    rows.write(flow.delta("table", key="k", version="time"))
    rows.key_by("k").window(60).aggregate(n="count").write(flow.delta("t", key=["k", "window"]))


def test_a_ranking_whose_rank_is_not_in_the_key_gets_a_warning():
    shops = flow.read(flow.batches(iter)).key_by("shop")
    with pytest.warns(UserWarning, match="give it rank="):
        shops.top(2, "price").write(flow.delta("table", key=["shop", "item"]))
    with pytest.warns(UserWarning, match="no ties="):
        shops.top(1, "price", ties=True).write(flow.delta("table", key="shop"))
    shops.top(2, "price", rank="rank").write(flow.delta("table", key=["shop", "rank"]))
    shops.at_end().top(2, "price").write(flow.delta("table", key=["shop", "item"]))
    shops.top(1, "price").write(flow.delta("table", key="shop"))


@pytest.mark.parametrize("is_deduplicated", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_the_splits_of_a_stream_with_event_time_are_merged(seed, is_deduplicated):
    rng, start = np.random.default_rng(seed), datetime(2025, 1, 1, tzinfo=UTC)
    rows = [{"k": int(rng.integers(4)), "time": start + timedelta(seconds=n)} for n in range(60)]
    splits = rng.integers(3, size=len(rows))
    stream = flow.read(flow.batches(iter)).event_time("time")
    if is_deduplicated:  # by another value under the name of the sink's key
        events = stream.map(lambda it: {"k": it["time"], "time": it["time"], "entity": it["k"]})
        stream = (
            events.key_by("k").deduplicate().map(lambda it: {"k": it["entity"], "time": it["time"]})
        )
    tester = flow.JobTester(stream.write(flow.database("t.db", "t", key="k")), workers=2, splits=3)
    for split in rng.permutation(3).tolist():
        own = [row for row, its in zip(rows, splits, strict=True) if its == split]
        tester.send(pa.Table.from_pylist(own), split=split)
        tester.restart(int(rng.integers(1, 4)))
    tester.finish()
    by_key = sorted(tester.output().to_pylist(), key=lambda row: row["k"])
    assert by_key == sorted(rows, key=lambda row: row["k"])


def test_a_change_whose_event_time_is_null_needs_a_version():
    rows = flow.read(flow.batches(iter)).event_time("time")
    changes = {"k": [1, 1], "v": [1, 2], "time": pa.array([0, None], pa.timestamp("s"))}
    with pytest.raises(InputError, match="'time', which has a null"):
        flow.JobTester(rows.write(flow.delta("table", key="k"))).send(changes)
    tester = flow.JobTester(rows.write(flow.delta("table", key="k", version="v")))
    tester.send(changes)
    tester.finish()
    assert tester.output()["v"].to_pylist()[-1] == 2


@pytest.mark.parametrize("seed", range(5))
def test_a_row_without_an_event_time_does_not_overtake_the_rows_of_its_split(seed, caplog):
    rng = np.random.default_rng(seed)
    numbers = np.arange(40)
    times = pa.array(numbers, pa.timestamp("s"), mask=(numbers > 0) & (rng.random(40) < 0.3))
    rows = pa.table({"k": rng.integers(8, size=40), "n": numbers, "time": times})
    first_rows = flow.read(flow.batches(iter)).event_time("time").key_by("k").deduplicate()
    tester = flow.JobTester(first_rows.write(flow.parquet("out")), workers=2, splits=2)
    tester.send(rows, split=1)
    tester.send(rows[:1], split=0)  # the later rows of split 1 still wait for this split
    tester.finish()
    expected = {row["k"]: row["n"] for row in reversed(rows.to_pylist())}
    assert {row["k"]: row["n"] for row in tester.output().to_pylist()} == expected
    assert "a null in the event-time column 'time'" in caplog.text
