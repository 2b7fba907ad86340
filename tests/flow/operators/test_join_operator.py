"""When joins emit and what they keep. Matches are checked in test_random_jobs.py."""

import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, SchemaError
from laminar.flow.operators import row_buffer
from tests.flow.operators.harness import LATE, LEFT, OTHER, RIGHT, TIMED, at, rows, start, tuples


def test_an_interval_join_reads_only_the_rows_that_match(monkeypatch):
    fetched, equal = [], row_buffer.equal_values
    monkeypatch.setattr(
        row_buffer, "equal_values", lambda a, b: fetched.append(len(a)) or equal(a, b)
    )
    test = start(TIMED.join(OTHER, within=1))
    for source in (LEFT, RIGHT):
        test.send(rows(*(("a", 60 * n) for n in range(2000))), source)
    assert test.output().num_rows == 2000
    assert sum(fetched) == 2000


@pytest.mark.parametrize("join", [TIMED.join(OTHER, within=2), TIMED.join_asof(OTHER)])
def test_state_stays_bounded(join):
    test = start(join)
    for second in range(30):
        test.send(rows(("a", second)), LEFT)
        test.send(rows(("a", second)), RIGHT)
        test.advance_watermark(at(second))
        assert test.state_rows <= 6


def test_late_rows_of_each_side_are_counted_and_go_to_their_sink():
    other = flow.parquet("late-right")
    test = start(TIMED.join(OTHER, within=2, late=(LATE, other)))
    test.send(rows(("a", 5)), LEFT)
    test.advance_watermark(at(6))
    test.send(rows(("a", 5), v=[1]), RIGHT)
    test.send(rows(("a", None)), LEFT)
    assert (tuples(test), test.late_rows) == ([], 2)
    assert (tuples(test, LATE), tuples(test, other)) == ([("a", None)], [("a", 5, 1)])


def test_a_left_row_is_emitted_when_it_expires_even_if_the_right_stream_is_empty():
    test = start(TIMED.join(OTHER, within=8, how="left", right_columns={"v": pa.int8()}))
    test.send(rows(("a", 5)), LEFT)
    test.advance_watermark(at(13))
    assert tuples(test) == []
    test.advance_watermark(at(14))
    assert tuples(test) == [("a", 5, None)]
    assert test.output()["v"].type == pa.int8()
    with pytest.raises(SchemaError, match="declares 'v' as int8, but the right stream has string"):
        test.send(rows(("a", 20), v=["x"]), RIGHT)


def test_an_asof_join_waits_for_versions_that_arrive_later():
    test = start(TIMED.join_asof(OTHER))
    test.send(rows(("a", 1), ("a", 6), v=[1, 2]), RIGHT)
    test.send(rows(("a", 5)), LEFT)
    test.advance_watermark(at(5))
    test.send(rows(("a", 5), ("a", 5), v=[3, 4]), RIGHT)
    test.advance_watermark(at(6))
    assert tuples(test) == [("a", 5, 5, 4)]


def test_a_late_version_is_counted_and_applies_to_later_rows():
    test = start(TIMED.join_asof(OTHER, late=(None, LATE)))
    test.send(rows(("a", 2), v=[1]), RIGHT)
    test.send(rows(("a", 5)), LEFT)
    test.advance_watermark(at(10))
    test.send(rows(("a", 4), ("a", 3), ("a", None), v=[2, 3, 4]), RIGHT)
    test.restart(2)
    test.send(rows(("a", 11)), LEFT)
    test.finish()
    assert tuples(test) == [("a", 5, 2, 1), ("a", 11, 4, 2)]
    assert test.late_rows == test.output(LATE).num_rows == 3


def test_a_reserved_column_is_refused():
    test = start(TIMED.join(OTHER, how="left", right_columns={}))
    with pytest.raises(ConfigError, match="reserve the column name '#matched'"):
        test.send(rows(("a", 1), **{"#matched": [1]}), LEFT)


@pytest.mark.parametrize("join", [TIMED.join, TIMED.join_asof])
def test_keys_whose_hashes_collide_do_not_match(join, monkeypatch):
    monkeypatch.setattr(row_buffer, "_hashes", lambda keys: np.zeros(len(keys), np.uint64))
    test = start(join(OTHER))
    test.send(rows(("a", 1), ("b", 2), ("c", 3)), RIGHT)
    test.send(rows(("b", 4), ("a", 4), ("d", 4)), LEFT)
    test.finish()
    assert sorted(tuples(test)) == [("a", 4, 1), ("b", 4, 2)]


def test_pairs_have_the_same_columns_whichever_side_came_first():
    test = start(flow.read(LEFT).key_by("user").join(flow.read(RIGHT).key_by("user")))
    kind = pa.array(["x"]).dictionary_encode()
    for source in (LEFT, RIGHT, LEFT):
        test.send({"kind": kind, "user": kind}, source)
    assert test.output() == pa.table({name: ["x", "x"] for name in ("user", "kind", "kind_right")})


@pytest.mark.parametrize("join", [TIMED.join, TIMED.join_asof])
@pytest.mark.parametrize("layout", [pa.string_view(), pa.large_string()])
def test_string_keys_match_in_any_layout(join, layout):
    test, keys = start(join(OTHER), workers=3), [letter * 20 for letter in "abcdef"]
    batch = rows(*((key, 1) for key in keys))
    test.send(batch[:3], LEFT)
    test.send(batch.set_column(0, "key", pa.array(keys, layout)), RIGHT)
    test.send(batch[3:], LEFT)
    test.finish()
    assert sorted(tuples(test)) == [(key, 1, 1) for key in keys]


def test_chained_joins_give_distinct_column_names():
    test = start(TIMED.join(OTHER).key_by("key").join(TIMED))
    test.send(rows(("a", 1)), LEFT)
    test.send(rows(("a", 2)), RIGHT)
    assert test.output().column_names == ["key", "at", "at_right", "at_right_right"]
    assert tuples(test) == [("a", 1, 2, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("within", [0, 3, 40, 10**4])
def test_a_lookup_searches_few_runs_for_any_interval(within, monkeypatch):
    monkeypatch.setattr(row_buffer, "SEPARATE_RUN_ROWS_MIN", 1)
    searched, ranges = [], row_buffer._ranges
    monkeypatch.setattr(row_buffer, "_ranges", lambda *it: searched.append(1) or ranges(*it))
    test = start(TIMED.join(OTHER, within=within))
    for second in range(0, 600, 2):
        test.send(rows(("a", second), ("a", second + 1)), RIGHT)
    test.send(rows(("a", 300)), LEFT)
    assert len(tuples(test)) == min(2 * within + 1, 600)
    assert 1 <= len(searched) <= 8
