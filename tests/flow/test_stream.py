from datetime import timedelta

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError
from laminar.flow.execution_plan import describe, make_plan

SOURCE = flow.read(flow.batches(lambda start: iter(())))
TIMED = SOURCE.event_time("at", lateness=timedelta(seconds=2))
SINK = flow.parquet("out")


def test_a_stream_can_be_used_again():
    mapped = SOURCE.map(lambda batch: batch)
    assert mapped != SOURCE
    assert SOURCE.map(lambda batch: batch).step.inputs == mapped.step.inputs == (SOURCE.step,)


@pytest.mark.parametrize(
    ("build", "reason"),
    [
        (lambda: flow.read(iter([])), "cannot be read again after a failure"),
        (lambda: flow.batches(iter([])), "cannot be read again after a failure"),
        (lambda: flow.batches(lambda start: iter([]), splits=0), "splits must be 1 or more"),
        (flow.batches(lambda start: iter([1])).planned, "does not use `start`"),
        (lambda: SOURCE.write("out/"), "str is no sink"),
        (lambda: TIMED.key_by("a").window(1, late="late/"), "str is no sink"),
        (SOURCE.key_by, "at least one key column"),
        (lambda: SOURCE.key_by("a").window(10), "a window needs times"),
        (lambda: TIMED.key_by("a").window(), "a window has a length"),
        (lambda: TIMED.key_by("a").window(10, 3), "a multiple of `every`"),
        (lambda: TIMED.key_by("a").window(-1), "length is a number of seconds"),
        (
            lambda: TIMED.key_by("a").window(5).aggregate(n="count").event_time("n"),
            "before the fir",
        ),
        (lambda: SOURCE.key_by("a").aggregate(), "name what to aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n="median"), "is no aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n=("b", "median")), "is no aggregate"),
        (lambda: SOURCE.key_by("a").aggregate(n="sum"), "is no aggregate"),
        (lambda: SOURCE.key_by("a").join(SOURCE.key_by("b")), "the same keys: a is not b"),
        (
            lambda: SOURCE.key_by("a").join(SOURCE.key_by("a"), within=1),
            "needs .event_time on both",
        ),
        (lambda: TIMED.key_by("a").join(TIMED.key_by("a").window(1)), "a join takes `within`"),
        (flow.files, "name at least one input"),
        (lambda: flow.files("in", columns="a"), "write \\['a'\\]"),
        (lambda: flow.parquet("s3://bucket/out"), "a local folder, not a URI"),
    ],
)
def test_jobs_that_cannot_be_are_refused_at_once(build, reason):
    with pytest.raises(ConfigError, match=reason):
        build()


def test_stages_are_cut_where_rows_change_the_worker():
    job = (
        TIMED.map(lambda batch: batch)
        .key_by("user")
        .window(10, 5)
        .aggregate(n="count")
        .filter(lambda batch: batch["n"])
        .key_by("window")
        .window()
        .fold(lambda state, batch: None, {"most": pa.int64()})
        .write(SINK)
    )
    plan = make_plan(job)
    assert [link.columns for link in plan.links] == [("window",), ("user",)]
    assert [len(stage.functions) for stage in plan.stages] == [0, 1]
    assert [len(stage.timed_functions) for stage in plan.sources] == [1]
    assert describe(plan) == [
        "read batches into 1",
        "key_by window",
        "window 1 us every 1 us: fold most int64",
        "write parquet",
        "key_by user",
        "window 10000000 us every 5000000 us: aggregate n=count",
        "into 0",
    ]


def test_a_job_without_keys_has_a_stage_for_its_sink():
    plan = make_plan(SOURCE.map(lambda batch: batch).write(SINK))
    assert [link.columns for link in plan.links] == [()]
    assert plan.stages[0].output is SINK


def test_both_streams_of_a_join_have_a_source():
    plan = make_plan(SOURCE.key_by("a").join(SOURCE.key_by("a")).write(SINK))
    assert [stage.output.name for stage in plan.sources] == ["0", "1"]
    assert [link.name for link in plan.stages[0].inputs] == ["0", "1"]
