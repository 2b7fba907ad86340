"""Operators that multiply wide rows emit batches of bounded size."""

import pyarrow as pa
import pytest

from laminar import flow
from laminar.flow.operators import grouping, join_operator

BATCH_BYTES = 100_000
TEXT = "x" * 20_000
LEFT, RIGHT = flow.files("left.parquet"), flow.files("right.parquet")


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    for module in (grouping, join_operator):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", BATCH_BYTES)


def keyed(source):
    return flow.read(source).event_time("time").key_by("key")


def rows(**columns):
    count = len(next(iter(columns.values())))
    return pa.table(
        {"key": [1] * count, "time": pa.array([0] * count, pa.timestamp("us")), **columns}
    )


def bounded_output(stream, *inputs):
    sizes = []

    def measure(batch):
        sizes.append(batch.nbytes)
        return batch

    tester = flow.JobTester(stream.map(measure).write(flow.parquet("out")))
    for source, table in inputs:
        tester.send(table, source)
    tester.finish()
    assert max(sizes) <= 1.1 * BATCH_BYTES
    return tester.output()


@pytest.mark.parametrize("wide_first", [False, True])
@pytest.mark.parametrize("method", ["join", "join_asof"])
def test_a_join_repeats_a_wide_row(method, wide_first):
    stream = getattr(keyed(LEFT), method)(keyed(RIGHT), within=60)
    inputs = [(LEFT, rows(number=range(50))), (RIGHT, rows(text=[TEXT]))]
    found = bounded_output(stream, *(reversed(inputs) if wide_first else inputs))
    assert found["number"].to_pylist() == list(range(50))
    assert found["text"].to_pylist() == [TEXT] * 50


@pytest.mark.parametrize("method", ["join", "join_asof"])
def test_a_left_join_adds_null_embeddings(method):
    declared = {"embedding": pa.list_(pa.float32(), 4096)}
    stream = getattr(keyed(LEFT), method)(
        keyed(RIGHT), within=60, how="left", right_columns=declared
    )
    found = bounded_output(stream, (LEFT, rows(number=range(50))))
    assert found["number"].to_pylist() == list(range(50))
    assert found["embedding"].null_count == 50


def test_hopping_windows_repeat_a_wide_aggregate():
    stream = keyed(LEFT).window(50, every=1).aggregate(longest=("text", "max"))
    found = bounded_output(stream, (LEFT, rows(text=[TEXT])))
    assert found["longest"].to_pylist() == [TEXT] * 50


@pytest.mark.parametrize("window", ["window", "session"])
@pytest.mark.parametrize("is_top", [False, True])
def test_many_windows_of_wide_rows_close_at_once(window, is_top):
    windows = getattr(keyed(LEFT), window)(60)
    stream = windows.top(1, "time") if is_top else windows.aggregate(text=("text", "max"))
    found = bounded_output(stream, (LEFT, rows(key=range(50), text=[TEXT] * 50)))
    assert sorted(found["key"].to_pylist()) == list(range(50))
    assert found["text"].to_pylist() == [TEXT] * 50
