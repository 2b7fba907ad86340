"""When rows wait for other splits. Their order is checked in test_random_jobs.py."""

import random

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError
from laminar.flow.operators import time_order
from tests.flow.operators.harness import LEFT, RIGHT, TIMED, at, rows, start, tuples


def first_rows(source, **options):
    return start(flow.read(source).event_time("at").key_by("key").deduplicate(), **options)


@pytest.mark.parametrize("source", [LEFT, flow.folder("in"), flow.batches(iter)])
def test_rows_wait_for_a_quiet_split_and_name_it(source, caplog):
    test = first_rows(source, workers=2, splits=2)
    test.send(rows(("a", 5)), split=0)
    test.advance_clock(3600)
    assert tuples(test) == []
    assert "held back by split '1'" in caplog.text
    test.send(rows(("a", 1), ("b", 6)), split=1)
    assert tuples(test) == [("a", 1)]


def test_deduplicate_fails_only_for_a_late_row_that_would_have_been_the_first():
    test = first_rows(LEFT, workers=2)
    test.send(rows(("a", 5), ("b", 60)))
    test.restart(3)
    test.send(rows(("a", 5), ("a", 6), ("c", 9), ("c", 8)))
    assert (sorted(tuples(test)), test.late_rows) == ([("a", 5), ("b", 60), ("c", 8)], 0)
    with pytest.raises(InputError, match="lateness=56"):
        test.send(rows(("a", 4)))


@pytest.mark.parametrize("late", [("a", 4), ("a", 21), ("new", 25)])
def test_with_a_ttl_only_a_repeat_within_the_life_of_its_key_may_be_late(late):
    test = start(flow.read(LEFT).event_time("at").key_by("key").ttl(100).deduplicate())
    test.send(rows(("a", 5), ("a", 20), ("b", 60)))
    test.send(rows(("a", 5), ("a", 20)))
    assert tuples(test) == [("a", 5), ("b", 60)]
    with pytest.raises(InputError, match=r"late row .* to ttl\(\)"):
        test.send(rows(late))


def test_a_late_row_before_the_second_life_of_a_key_is_no_repeat():
    test = start(flow.read(LEFT).event_time("at").key_by("key").ttl(100).deduplicate())
    test.send(rows(("a", 0), ("a", 105)))
    with pytest.raises(InputError, match="lateness=2"):
        test.send(rows(("a", 103)))


def test_deduplicate_holds_few_of_many_waiting_rows(monkeypatch):
    monkeypatch.setattr(time_order, "UNFILTERED_ROWS_MAX", 0)
    rng = random.Random(0)
    pairs = [(rng.randrange(3), second) for second in rng.sample(range(500), 500)]
    test = start(TIMED.deduplicate())
    for first in range(0, 500, 50):
        test.send(rows(*pairs[first : first + 50]))
    assert test.state_rows == 50 + 9 * 3
    test.finish()
    assert sorted(tuples(test)) == sorted(dict(sorted(pairs, reverse=True)).items())


def test_with_any_order_rows_neither_wait_nor_are_late():
    keyed = flow.read(LEFT).event_time("at", lateness=9).any_order().key_by("key")
    test = start(keyed.deduplicate(), splits=2)
    test.send(rows(("a", 50), ("b", None)))
    test.send(rows(("a", 1), ("c", 1)))
    assert tuples(test) == [("a", 50), ("b", None), ("c", 1)]


def test_a_step_that_has_lost_its_event_time_column_fails():
    renamed = flow.read(LEFT).event_time("at").map(lambda it: it.rename_columns(["key", "due"]))
    with pytest.raises(ConfigError, match="'at', which a function has dropped"):
        start(renamed.key_by("key").deduplicate()).send(rows(("a", 1)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_first_and_last_compare_times_of_any_units(seed):
    rng = random.Random(seed)
    keyed = (
        flow.read(LEFT)
        .event_time("at", lateness=99)
        .union(flow.read(RIGHT).event_time("at", lateness=99))
        .key_by("key")
    )
    spans = rng.choice([keyed.at_end(), keyed.window(100), keyed.window(200, 100)])
    test = start(spans.aggregate(first=("v", "first"), last=("v", "last")), workers=2)
    units = list(zip((LEFT, RIGHT), rng.sample(["s", "ms", "us", "ns"], 2), strict=True))
    for second in rng.sample(range(12), 12):
        source, unit = rng.choice(units)
        time = pa.array([at(second)], pa.timestamp(unit))
        test.send({"key": ["a"], "at": time, "v": [second]}, source)
        if rng.random() < 0.3:
            test.restart()
    test.finish()
    assert {row[-2:] for row in tuples(test)} == {(0, 11)}


@pytest.mark.parametrize("workers", [1, 2, 3])
def test_a_tie_between_the_results_of_a_window_goes_to_the_greater_key(workers):
    counts = flow.read(LEFT).event_time("at").key_by("key").window(10).aggregate(n="count")
    test = start(counts.key_by("window").window().top(2, "n"), workers=workers)
    test.send(rows(*((key, 1) for key in "cafebd")))
    test.finish()
    assert tuples(test) == [("f", 0, 1), ("e", 0, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_rows_that_wait_keep_their_types(seed):
    def note(state, batch):
        seen.extend((row["at"], batch.schema) for row in batch.to_pylist())

    def values(start):
        texts = pa.array([str(start + number) for number in range(100)])
        small = texts.dictionary_encode().cast(pa.dictionary(pa.int8(), pa.string()))
        return rng.choice([small, small, texts, pa.nulls(100)][: 1 + seed % 4])

    rng, seen, sent = random.Random(seed), [], []
    test = start(flow.read(LEFT).event_time("at").key_by("key").fold(note, {}), splits=2)
    for first in (0, 200, 1, 201):
        batch = rows(*(("a", first + 2 * number) for number in range(100)), v=values(100 * first))
        batch = batch.replace_schema_metadata({"written by": "a tool"})
        test.send(batch, split=first % 2)
        sent += [(time, batch.schema) for time in batch["at"].to_pylist()]
        if seed > 3:
            test.restart()
    test.finish()
    assert seen == sorted(sent)
    assert all(schema.metadata for _, schema in seen)


@pytest.mark.parametrize("seed", range(4))
def test_results_with_small_dictionaries_do_not_overflow_their_indices(seed):
    def labels(state, batch):
        texts = [text for time in batch["second"].to_pylist() for text in expected[time]]
        return pa.record_batch({"text": pa.array(texts).dictionary_encode().cast(small)})

    rng, small = random.Random(seed), pa.dictionary(pa.int8(), pa.string())
    expected = {
        time: [f"{time}-{number}" for number in range(rng.choice([1, 60, 100]))]
        for time in range(0, 200, 20)
    }
    # Each row follows the expiry of its key, so it gets a call of its own.
    test = start(flow.read(LEFT).event_time("at").key_by("key").ttl(5).fold(labels, {}))
    test.send(rows(*(("a", time) for time in expected), second=list(expected)))
    test.finish()
    assert tuples(test) == [(text,) for texts in expected.values() for text in texts]
