"""Jobs with several sinks, shared streams and unions."""

from dataclasses import dataclass

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, SchemaError
from laminar.flow.connectors.sources import DEAD_LETTER, Batches
from laminar.flow.control.plan_migration import entries
from laminar.flow.execution_plan import make_plan
from tests.flow.operators.harness import LATE, LEFT, OUT, RIGHT, rows, start, tuples


def test_a_stream_used_twice_is_read_and_computed_once():
    calls, raw, copy = [], flow.parquet("raw"), flow.parquet("copy")
    parsed = flow.read(LEFT).map(lambda batch: calls.append("parse") or batch)
    counts = parsed.event_time("at").key_by("key").window(10).aggregate(n="count")
    counts = counts.map(lambda batch: calls.append("format") or batch)
    job = flow.combine(parsed.write(raw), flow.combine(counts.write(OUT), counts.write(copy)))
    test = flow.JobTester(job)
    test.send(rows(("a", 1), ("a", 12)))
    assert (calls, len(make_plan(job).sources)) == (["parse", "format"], 1)
    assert tuples(test, raw) == [("a", 1), ("a", 12)]
    assert tuples(test, OUT) == tuples(test, copy) == [("a", 0, 1)]


def test_a_union_keeps_duplicates_and_refuses_different_columns():
    left = flow.read(LEFT)
    test = start(left.union(left, flow.read(RIGHT)))
    test.send({"n": [1]}, LEFT)
    test.send({"n": [2]}, RIGHT)
    assert tuples(test) == [(1,), (1,), (2,)]
    with pytest.raises(SchemaError, match=r"union have different columns.*int64.*string"):
        test.send({"n": ["3"]}, RIGHT)


@pytest.mark.parametrize("layout", [pa.string_view(), pa.large_string()])
def test_a_union_merges_strings_of_any_layout(layout):
    both = flow.read(LEFT).union(flow.read(RIGHT))
    test = start(both.key_by("key").at_end().aggregate(n="count"), workers=3)
    keys = ["a", "long" * 9, None]
    test.send({"key": pa.array(keys, layout)}, LEFT)
    test.restart()
    test.send({"key": keys}, RIGHT)
    test.finish()
    assert set(tuples(test)) == {(key, 2) for key in keys}


def test_dead_letters_go_to_their_sink_without_changing_the_stored_plan():
    @dataclass(frozen=True)
    class Decoding(Batches):
        dead_letters: object = None

    plain, job = (flow.read(Decoding(iter, dead_letters=it)).write(OUT) for it in (None, LATE))
    assert entries(make_plan(job)) == entries(make_plan(plain))
    test = flow.JobTester(job)
    test.send({"n": [1, None], DEAD_LETTER: pa.array([None, {"offset": 7}])})
    test.send({"n": [2]})
    assert (tuples(test), tuples(test, LATE)) == ([(1,), (2,)], [(7,)])


def test_too_many_exchanges_are_refused():
    with pytest.raises(ConfigError, match="more than 1000 exchanges"):
        start(flow.read(LEFT).union(*[flow.read(RIGHT)] * 1000))
