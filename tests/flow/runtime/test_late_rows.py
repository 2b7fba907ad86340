"""Invariant: a late row fails the job, with the lateness that it needs, unless it has a place."""

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import InputError
from tests.flow.operators.harness import LATE, LEFT, rows, start, tuples

TIMER = {"state": {"due": pa.timestamp("us")}, "timer": "due", "on_timer": print}


def echo(_, batch):
    return batch


def pair(late):
    return (late, "drop") if late is LATE else late


# Each step, and the lateness that a row of 7 s needs after one of 32 s.
STEPS = {
    "tumbling": (lambda keyed, late: keyed.window(10, late=late).aggregate(n="count"), 23),
    "hopping": (lambda keyed, late: keyed.window(20, 5, late=late).aggregate(n="count"), 23),
    "top": (lambda keyed, late: keyed.window(10, late=late).top(1, "at"), 23),
    "session": (lambda keyed, late: keyed.session(5, late=late).aggregate(n="count"), 25),
    "join": (lambda keyed, late: keyed.join(keyed, within=1, late=pair(late)), 25),
    "asof": (lambda keyed, late: keyed.join_asof(keyed, late=pair(late)), 25),
    "timer": (lambda keyed, late: keyed.fold(echo, **TIMER, late=late), 25),
    "fold": (lambda keyed, late: keyed.fold(echo, {}, late=late), 25),
    "ttl": (lambda keyed, late: keyed.ttl(99, late=late).aggregate(n="count"), 25),
    "deduplicate": (lambda keyed, late: keyed.deduplicate(late=late), 25),
}


def after_two_rows(step, second, lateness=0, late=None):
    keyed = flow.read(LEFT).event_time("at", lateness=lateness).key_by("key")
    test = start(STEPS[step][0](keyed, late))
    test.send(rows(("a", 32)))
    test.advance_clock(0)
    if second != "none":
        test.send(rows(("a", second)))
    test.finish()
    return test


@pytest.mark.parametrize("step", STEPS)
def test_the_error_has_the_least_lateness_that_suffices(step):
    needed = STEPS[step][1]
    # With any lateness, deduplicate has not yet emitted the first row.
    for lateness in (0,) if step == "deduplicate" else (0, needed - 1):
        with pytest.raises(InputError, match=rf"late row .*\(lateness={needed}\).*late=\"drop\""):
            after_two_rows(step, 7, lateness)
    assert after_two_rows(step, 7, needed).late_rows == 0


@pytest.mark.parametrize("step", STEPS)
def test_a_row_without_a_timestamp_fails_the_job(step):
    with pytest.raises(InputError, match=r"without a finite timestamp in 'at'.*late="):
        after_two_rows(step, None, lateness=1000)


@pytest.mark.parametrize("second", [7, None])
@pytest.mark.parametrize("step", STEPS)
def test_late_rows_are_dropped_or_kept_on_request(step, second):
    expected = tuples(after_two_rows(step, "none"))
    assert tuples(after_two_rows(step, second, late="drop")) == expected
    kept = after_two_rows(step, second, late=LATE)
    assert (tuples(kept), tuples(kept, LATE)) == (expected, [("a", second)])


def test_a_row_that_has_missed_only_some_hopping_windows_fails_the_job():
    with pytest.raises(InputError, match="lateness=3"):
        after_two_rows("hopping", 29)


def test_first_and_last_refuse_a_row_without_a_timestamp():
    keyed = flow.read(LEFT).event_time("at").key_by("key")
    with pytest.raises(InputError, match="'at', which has a null"):
        start(keyed.aggregate(last=("at", "last"))).send(rows(("a", None)))
    test = start(keyed.window(10, late="drop").aggregate(last=("at", "last")))
    test.send(rows(("a", None), ("a", 1)))
    test.finish()
    assert tuples(test) == [("a", 0, 1)]
