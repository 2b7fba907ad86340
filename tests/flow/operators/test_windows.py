"""Windows, by what a job with one makes of batches and watermarks."""

from datetime import datetime

import pyarrow as pa

from laminar import flow
from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME
from tests.flow.operators.harness import operator_with_state, outputs

S = 1_000_000
SOURCE = flow.read(flow.batches(lambda start: iter(()))).event_time("at")


def rows(*pairs: tuple[str, float | None]) -> tuple[int, pa.RecordBatch]:
    times = pa.array([None if at is None else round(at * S) for _, at in pairs], pa.int64())
    return 0, pa.record_batch(
        {"key": [key for key, _ in pairs], "at": times.cast(pa.timestamp("us"))}
    )


def begin(row: dict[str, object]) -> float:
    return (row["window"] - datetime(1970, 1, 1)).total_seconds()  # noqa: DTZ001


def spans(made: list[dict[str, object]]) -> list[tuple[object, float, object]]:
    return sorted((row["key"], begin(row), row["n"]) for row in made)


def counts(length: float, every: float | None = None) -> flow.Job:
    return SOURCE.key_by("key").window(length, every).aggregate(n="count").write(flow.parquet("o"))


def test_a_span_is_passed_on_when_the_watermark_reaches_its_end():
    job = counts(10)
    events = [rows(("a", 1), ("b", 9.9), ("a", 10), ("a", 3))]
    assert outputs(job, [*events, 10 * S - 1]) == []
    assert spans(outputs(job, [*events, 10 * S])) == [("a", 0.0, 2), ("b", 0.0, 1)]
    assert spans(outputs(job, [*events, 10 * S, END_OF_TIME])) == [
        ("a", 0.0, 2),
        ("a", 10.0, 1),
        ("b", 0.0, 1),
    ]


def test_hopping_spans_share_rows():
    made = outputs(counts(10, 5), [rows(("a", 1), ("a", 7)), END_OF_TIME])
    assert spans(made) == [("a", -5.0, 1), ("a", 0.0, 2), ("a", 5.0, 1)]


def test_late_rows_are_counted_and_have_no_effect():
    operator, _ = operator_with_state(counts(10, 5))
    list(operator.advance(12 * S))
    # Of the first row all spans are over, of the second the older one; the third has no time.
    list(operator.process(*rows(("a", 4), ("a", 8), ("a", None), ("a", 13))))
    assert operator.late_rows == 2
    assert spans([row for batch in operator.advance(END_OF_TIME) for row in batch.to_pylist()]) == [
        ("a", 5.0, 2),
        ("a", 10.0, 1),
    ]


def test_what_follows_a_window_knows_which_spans_are_complete():
    operator, _ = operator_with_state(counts(10, 5))
    assert operator.output_watermark == BEGIN_OF_TIME
    list(operator.advance(17 * S))  # [5, 15) is over, [10, 20) is not
    assert operator.output_watermark == 10 * S
    list(operator.advance(END_OF_TIME))
    assert operator.output_watermark == END_OF_TIME


def test_rows_keyed_by_their_span_are_folded_until_it_is_complete():
    job = (
        SOURCE.key_by("key")
        .window(10)
        .aggregate(n="count")
        .key_by("window")
        .window()
        .aggregate(most=("n", "max"))
        .write(flow.parquet("o"))
    )
    at = pa.array([0, 0, 10 * S]).cast(pa.timestamp("us"))
    counted = pa.record_batch({"key": ["a", "b", "a"], "window": at, "n": [3, 5, 1]})
    assert [row["most"] for row in outputs(job, [(0, counted), 0])] == []
    assert [row["most"] for row in outputs(job, [(0, counted), 10 * S])] == [5]


def test_spans_that_a_checkpoint_had_are_passed_on():
    before, saved = operator_with_state(counts(10))
    after, states = operator_with_state(counts(10), 5 * S)
    list(before.process(*rows(("a", 1))))
    states["state"].expect(saved["state"].schema)
    states["state"].put(saved["state"].rows())
    made = [row for batch in after.advance(10 * S) for row in batch.to_pylist()]
    assert spans(made) == [("a", 0.0, 1)]


def test_a_function_of_the_user_sees_the_span():
    def total(state, batch):
        keys = pa.table(batch.select(["key", "window"])).group_by(["key", "window"]).aggregate([])
        assert state.get(keys)["seen"].null_count == keys.num_rows
        state.put(keys.append_column("seen", pa.array([True] * keys.num_rows)))

    stream = SOURCE.key_by("key").window(10, 5).fold(total, {"seen": pa.bool_()})
    made = outputs(stream.write(flow.parquet("o")), [rows(("a", 1), ("b", 7)), END_OF_TIME])
    assert sorted(begin(row) for row in made if row["key"] == "b") == [0.0, 5.0]


def test_late_rows_are_kept_for_whoever_wants_them():
    stream = SOURCE.key_by("key").window(10, late=flow.parquet("late")).aggregate(n="count")
    operator, _ = operator_with_state(stream.write(flow.parquet("o")))
    list(operator.advance(12 * S))
    late = rows(("a", 4), ("b", None))[1]
    list(operator.process(0, pa.concat_batches([late, rows(("a", 13))[1]])))
    assert pa.Table.from_batches(operator.late()) == pa.table(late)
    assert list(operator.late()) == []
