"""When windows close and which rows are late. Values are checked in test_random_jobs.py."""

from collections import Counter
from functools import partial
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from tests.flow.operators.harness import LATE, LEFT, TIMED, at, rows, start, tuples


def counts(*arguments, **options):
    return TIMED.window(*arguments, **options).aggregate(n="count")


def test_a_window_is_emitted_when_the_watermark_reaches_its_end():
    test = start(counts(10))
    test.send(rows(("a", 1), ("b", 9.9), ("a", 10), ("a", 3)))
    test.advance_watermark(at(9.999999))
    assert tuples(test) == []
    test.advance_watermark(at(10))
    assert sorted(tuples(test)) == [("a", 0, 2), ("b", 0, 1)]
    test.finish()
    assert tuples(test)[2:] == [("a", 10, 1)]


@pytest.mark.parametrize("late", ["drop", LATE])
@pytest.mark.parametrize("function", ["count", "count_distinct"])
def test_a_row_counts_in_its_open_windows_and_is_late_if_there_is_none(late, function, caplog):
    test = start(TIMED.window(10, 5, late=late).aggregate(n=("at", function)))
    test.advance_watermark(at(12))
    test.send(rows(("a", 3), ("a", 4), ("a", 8), ("a", None), ("a", 13)))
    assert test.late_rows == 3
    test.finish()
    assert tuples(test) == [("a", 5, 2), ("a", 10, 1)]
    if late is LATE:
        assert tuples(test, LATE) == [("a", 3), ("a", 4), ("a", None)]
    else:
        assert "dropped 3 late rows" in caplog.text


@pytest.mark.parametrize(
    "spans", [partial(TIMED.window, 10), partial(TIMED.window, 10, 5), partial(TIMED.session, 10)]
)
def test_infinite_timestamps_are_counted_as_late(spans):
    test = start(spans(late="drop").aggregate(n="count"))
    test.send({"key": [1, 1], "at": pa.array([2**63 - 1, 1 - 2**63], pa.timestamp("us"))})
    test.finish()
    assert (tuples(test), test.late_rows) == ([], 2)


def test_hopping_state_does_not_grow_with_the_overlap():
    test = start(counts(1000, 1))
    test.send(rows(*(("a", second) for second in range(300))))
    assert test.state_rows == 300
    test.finish()
    assert tuples(test) == [("a", w, min(w + 1000, 300) - max(w, 0)) for w in range(-999, 300)]


def test_results_can_be_regrouped_as_soon_as_their_window_closes():
    test = start(counts(10, 5).key_by("window").window().aggregate(most=("n", "max")), workers=2)
    test.send(rows(("a", 6), ("b", 7), ("b", 12)))
    test.advance_watermark(at(17))
    assert sorted(tuples(test)) == [(0, 1), (5, 2)]


@pytest.mark.parametrize(("n", "descending"), [(1, True), (3, True), (2, False)])
def test_ranking_hopping_windows_skips_only_results_that_cannot_rank(n, descending):
    rng = np.random.default_rng(n)
    pairs = [*zip(rng.zipf(1.2, 3000) % 500, range(3000), strict=True), (7, 4000)]
    windows = counts(500, 100)
    best = windows.key_by("window").window().top(n, "n", descending=descending, ties=True)
    test = start(best)
    test.send(rows(*pairs))
    test.advance_watermark(at(2000))
    test.finish()
    expected = []
    for window in range(-400, 4100, 100):
        totals = Counter(key for key, time in pairs if window <= time < window + 500)
        ranked = sorted(totals.values(), reverse=descending)[:n]
        expected += [(key, window, total) for key, total in totals.items() if total in ranked]
    assert sorted(tuples(test)) == sorted(expected)


def test_first_and_last_of_window_results_go_by_their_original_window():
    keyed = counts(1).map(lambda batch: batch.sort_by("n")).key_by("key")
    test = start(keyed.window(10).aggregate(first=("n", "first"), last=("n", "last")))
    test.send(rows(("a", 1), ("a", 1), ("a", 2)))
    test.finish()
    assert tuples(test) == [("a", 0, 2, 1)]


def test_a_fold_sees_each_window_of_a_row():
    test = start(TIMED.window(10, 5).fold(flow.KeyedState.put, {"at": pa.timestamp("us")}))
    test.send(rows(("a", 1), ("b", 7)))
    test.finish()
    assert sorted(tuples(test)) == [("a", -5, 1), ("a", 0, 1), ("b", 0, 7), ("b", 5, 7)]


@pytest.mark.parametrize("hours", [1, 24])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "Asia/Kathmandu", "America/Santiago"])
@pytest.mark.parametrize("start_s", [1_704_067_200, 2_366_841_600], ids=["2024", "2045"])
@pytest.mark.slow
def test_windows_follow_the_local_clock_through_daylight_saving_time(zone, hours, start_s):
    def local_start(second):
        local = at(second).astimezone(ZoneInfo(zone)).replace(minute=0, second=0)
        return (local if hours == 1 else local.replace(hour=0, fold=0)).timestamp()

    year = range(start_s, start_s + 366 * 86_400, 3000)
    test = start(counts(3600 * hours, timezone=zone))
    test.send(rows(*(("a", second) for second in year)))
    expected = [("a", *each) for each in sorted(Counter(map(local_start, year)).items())]
    test.advance_watermark(at(expected[200][1]))
    assert test.output().num_rows == 200
    test.finish()
    assert tuples(test) == expected
    assert test.output()["window"].type.tz == zone


def test_hopping_days_include_the_short_one():
    saturday = 1_711_753_200  # 2024-03-30 00:00 in Berlin
    test = start(counts(2 * 86_400, 86_400, timezone="Europe/Berlin"))
    test.send(rows(*(("a", saturday + 3600 * hour) for hour in range(71))))
    test.finish()
    assert [n for *_, n in tuples(test)] == [24, 47, 47, 24]


def test_a_row_out_of_order_bridges_two_sessions():
    test = start(TIMED.session(10).aggregate(n="count"))
    test.send(rows(("a", 0), ("a", 15), ("a", 25)))
    test.advance_watermark(at(5))
    test.send(rows(("a", 8)))
    test.advance_watermark(at(24))
    assert tuples(test) == []
    test.advance_watermark(at(25))
    assert tuples(test) == [("a", 0, 3, 25)]


def test_a_processing_time_window_closes_without_further_rows():
    stream = flow.read(LEFT).processing_time().key_by("key").window(10).aggregate(n="count")
    test = start(stream, now=at(103), workers=2, splits=2)
    test.send({"key": ["a"]})
    test.advance_clock(6)
    test.send({"key": ["a"]})
    assert tuples(test) == []
    test.advance_clock(1)
    assert tuples(test) == [("a", 100, 2)]


@pytest.mark.parametrize("restart_at", [None, 2, 7, 11])
def test_windowed_top_is_the_same_from_buffered_and_stored_rows(restart_at):
    best = counts(1).key_by("key").window(3).top(2, "n", rank="rank")
    test, sizes = start(best), [1, 2, 2, 3, 3, 3, 2, 1, 4, 5, 1, 5]
    for time, size in enumerate(sizes):
        test.send(rows(*[(7, time)] * size))
        test.advance_watermark(at(time + 1))
        if time == restart_at:
            test.restart(3)
    test.finish()
    found = test.output().to_pydict()
    assert (found["n"], found["rank"]) == ([2, 2, 3, 3, 4, 2, 5, 5], [1, 2] * 4)
