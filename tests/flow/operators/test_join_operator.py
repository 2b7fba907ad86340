"""Stream-stream joins, compared with polars' on the same rows."""

import random
from datetime import timedelta

import polars as pl
import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError
from laminar.flow.operators import join_operator
from tests.flow.operators.harness import operator_with_state, outputs

S = 1_000_000
SOURCE = flow.read(flow.batches(lambda start: iter(())))
TIMED = SOURCE.event_time("at").key_by("user")
SIDES = ("left", "right")
SINK = flow.parquet("out")


def made_up(seed: int, batches: int = 40):
    """Batches of both sides in the order of time, and watermarks among them."""
    rng = random.Random(seed)
    sides, events = ([], []), []
    for second in range(batches):
        count = rng.randrange(1, 60)
        times = [second * S + rng.randrange(S) for _ in range(count)]
        batch = pa.record_batch(
            {
                "user": [rng.choice([None, *range(12)]) for _ in range(count)],
                "value": [rng.randrange(1000) for _ in range(count)],
                "at": pa.array(times).cast(pa.timestamp("us")),
            }
        )
        side = rng.randrange(2)
        sides[side].append(batch)
        events += [(side, batch), (second + 1) * S - S // 2 if rng.random() < 0.1 else second * S]
    left, right = (pl.from_arrow(pa.Table.from_batches(side)) for side in sides)
    return events, left.join(right, on="user")


def as_rows(frame: pl.DataFrame) -> list[tuple[object, ...]]:
    return sorted(frame.rows(), key=str)


@pytest.mark.parametrize("seed", range(3))
def test_all_pairs_are_found_once(seed, monkeypatch):
    monkeypatch.setattr(join_operator, "PAIRS_MAX", 50)
    events, expected = made_up(seed)
    job = SOURCE.key_by("user").join(SOURCE.key_by("user")).write(SINK)
    made = pl.DataFrame(outputs(job, events), schema=expected.schema)
    assert as_rows(made) == as_rows(expected)


@pytest.mark.parametrize("seed", range(3))
def test_pairs_within_some_time_are_found_once_and_old_rows_forgotten(seed):
    events, pairs = made_up(seed)
    events = [event for event in events if not isinstance(event, int) or event % S == 0]
    apart = (pl.col("at") - pl.col("at_right")).abs()
    expected = pairs.filter(apart <= timedelta(seconds=2))
    job = TIMED.join(TIMED, within=2).write(SINK)
    operator, states = operator_with_state(job)
    made = []
    for event in events:
        batches = operator.advance(event) if isinstance(event, int) else operator.process(*event)
        made += [row for batch in batches for row in batch.to_pylist()]
    assert as_rows(pl.DataFrame(made, schema=expected.schema)) == as_rows(expected)
    kept = [states[f"{side}-rows"].rows()["at"].cast(pa.int64()) for side in SIDES]
    assert min(at for column in kept for at in column.to_pylist()) > 35 * S
    list(operator.advance(100 * S))
    assert [len(state) for state in states.values()] == [0, 0, 0, 0]


def test_late_rows_are_counted_and_find_nobody():
    job = TIMED.join(TIMED, within=2).write(SINK)
    operator, _ = operator_with_state(job)
    row = pa.record_batch({"user": [1], "at": pa.array([5 * S]).cast(pa.timestamp("us"))})
    assert list(operator.process(0, row)) == []
    list(operator.advance(6 * S))
    assert list(operator.process(1, row)) == []
    assert operator.late_rows == 1


def test_a_column_that_the_join_needs_itself_is_refused():
    job = SOURCE.key_by("user").join(SOURCE.key_by("user")).write(SINK)
    with pytest.raises(ConfigError, match="rename that one"):
        outputs(job, [(0, pa.record_batch({"user": [1], "#": [1]}))])


def test_pairs_have_the_same_columns_whichever_side_came_first():
    operator, _ = operator_with_state(SOURCE.key_by("user").join(SOURCE.key_by("user")).write(SINK))
    kind = pa.array(["x"]).dictionary_encode()
    row = pa.record_batch({"kind": kind, "user": kind})
    made = [batch.schema for side in (0, 1, 0) for batch in operator.process(side, row)]
    assert made == [pa.schema(dict.fromkeys(["user", "kind", "kind_right"], pa.string()))] * 2
