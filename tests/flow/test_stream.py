from datetime import timedelta

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError

SOURCE = flow.read(flow.batches(lambda start: iter(())))
TIMED = SOURCE.event_time("at", lateness=timedelta(seconds=2))
KEYED = TIMED.key_by("a")
SINK = flow.parquet("out")


def test_a_stream_can_be_used_again():
    mapped = SOURCE.map(lambda batch: batch)
    assert mapped != SOURCE
    assert SOURCE.map(lambda batch: batch).step.inputs == mapped.step.inputs == (SOURCE.step,)


@pytest.mark.parametrize(
    ("build", "reason"),
    [
        (lambda: flow.read(iter([])), "cannot be replayed after a failure"),
        (lambda: flow.batches(iter([])), "cannot be replayed after a failure"),
        (lambda: flow.batches(lambda start: iter([]), splits=0), "splits must be 1 or more"),
        (flow.batches(lambda start: iter([1])).planned, "does not use `start`"),
        (lambda: SOURCE.write("out/"), "str is not a sink"),
        (lambda: TIMED.key_by("a").window(1, late="late/"), "late must be .*drop.*flow.parquet"),
        (SOURCE.key_by, "at least one key column"),
        (lambda: SOURCE.key_by("a").window(10), "a window needs times"),
        (lambda: TIMED.key_by("a").window(), "pass a window length"),
        (lambda: TIMED.key_by("a").window(10, 3), "a multiple of `every`"),
        (lambda: TIMED.key_by("a").window(-1), "length must be a number of seconds"),
        (
            lambda: TIMED.key_by("a").window(5).aggregate(n="count").event_time("n"),
            "before the fir",
        ),
        (lambda: SOURCE.key_by("a").aggregate(), "at least one aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n="median"), "is not an aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n=("b", "median")), "is not an aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n="sum"), "is not an aggregate"),
        (lambda: SOURCE.key_by("a").join(SOURCE.key_by("b")), "the same keys: a is not b"),
        (
            lambda: SOURCE.key_by("a").join(SOURCE.key_by("a"), within=1),
            "needs .event_time on both",
        ),
        (lambda: TIMED.key_by("a").join(TIMED.key_by("a").window(1)), "a join takes `within`"),
        (lambda: KEYED.window("1h"), "length must be a timedelta or a number"),
        (lambda: KEYED.window(60, timezone="Berlin"), "unknown time zone 'Berlin'"),
        (lambda: KEYED.window(5400, timezone="UTC"), "a divisor or a multiple of one hour"),
        (lambda: KEYED.session(0), "gap must be positive"),
        (lambda: KEYED.ttl(5).window(5).aggregate(n="count"), "a ttl cannot be combined"),
        (lambda: SOURCE.key_by("a").ttl(5), "a ttl needs timestamps"),
        (KEYED.window(5).deduplicate, "deduplicate cannot be combined"),
        (lambda: KEYED.top(0, "b"), "positive integer"),
        (lambda: KEYED.top(1, ["b", "c"], descending=[True]), "one `descending` for each"),
        (lambda: KEYED.fold(print, {"t": pa.int64()}, timer="t"), "both timer and on_timer"),
        (lambda: KEYED.fold(print, {}, timer="t", on_timer=print), "a timestamp column"),
        (lambda: KEYED.join(KEYED, how="left"), "needs right_columns"),
        (lambda: KEYED.join(KEYED, how="outer"), "'inner' or 'left'"),
        (lambda: KEYED.join(KEYED, within=1, late=SINK), "left_sink, right_sink"),
        (lambda: KEYED.join(KEYED, late=(SINK, None)), "has no late rows"),
        (lambda: KEYED.join(KEYED, late="drop"), "has no late rows"),
        (lambda: KEYED.join(KEYED, within=1, late=(SINK, SINK)), "two different sinks"),
        (lambda: SOURCE.key_by("a").deduplicate(late="drop"), "has no late rows"),
        (lambda: KEYED.ttl(1, late=SINK).deduplicate(late="drop"), "already has late="),
        (lambda: SOURCE.union(TIMED), "the same event-time column"),
        (lambda: flow.combine(SOURCE), "end each stream with .write"),
        (lambda: flow.combine(SOURCE.write(SINK), TIMED.write(SINK)), "the same sink"),
        (flow.files, "pass at least one input"),
        (lambda: flow.parquet("out", file_age_s=-1), "file_age_s must be a number of seconds"),
    ],
)
def test_invalid_jobs_are_refused_when_they_are_built(build, reason):
    with pytest.raises(ConfigError, match=reason):
        build()


RUNNING = TIMED.key_by("a").aggregate(n="count")


@pytest.mark.parametrize(
    "updates",
    [
        RUNNING,
        RUNNING.map(print),
        TIMED.union(RUNNING),
        KEYED.top(1, "n"),
        KEYED.join(RUNNING.key_by("a")),
    ],
)
def test_a_step_that_would_take_each_update_as_a_row_is_refused(updates):
    keyed = updates.key_by("a")
    for step in (
        lambda: keyed.aggregate(total=("n", "sum")),
        lambda: keyed.at_end().aggregate(least=("n", "min"), n=("n", "last")),
        lambda: keyed.top(1, "n"),
        keyed.deduplicate,
    ):
        with pytest.raises(ConfigError, match=r"each update of a key .* add window\(\)"):
            step()


def test_the_last_update_of_a_key_is_its_total():
    final = RUNNING.key_by("a").at_end().aggregate(n=("n", "last"), most=("n", "max"))
    test = flow.JobTester(final.key_by("n", "most").aggregate(keys="count").write(SINK))
    for keys in ([1, 2], [1, 2]):
        test.send({"a": keys, "at": pa.array([0, 0], pa.timestamp("s"))})
    test.finish()
    assert test.output().to_pylist() == [{"n": 2, "most": 2, "keys": 2}]
    teams = KEYED.aggregate(n="count", total=("n", "sum"), team=("team", "last"))
    for keyed, column in (
        (teams.key_by("a"), "total"),
        (teams.map(print).key_by("a"), "n"),
        (teams.key_by("team"), "n"),
    ):
        with pytest.raises(ConfigError, match="each update"):
            keyed.aggregate(most=(column, "max"))
    with pytest.raises(ConfigError, match="the step by a does not keep"):
        RUNNING.key_by("n").aggregate(a=("a", "last"))
