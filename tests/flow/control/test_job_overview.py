"""The model of a streaming job's dashboard, from made-up reports."""

from dataclasses import replace
from functools import partial

import msgspec
import pyarrow.compute as pc
import pytest

from laminar import flow
from laminar.cli.commands.top import render
from laminar.flow.control.job_overview import CHECKPOINTS_MAX, JobOverview, Reading
from laminar.flow.execution_plan import make_plan
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime.step_meter import StepSample
from tests.admin.fake_run import Run
from tests.flow.control.test_progress_display import PROGRESS

NOW = 1_700_000_000


def enrich(batch, password):
    return batch


def joined(name="views"):
    views = flow.read(flow.files("views.parquet"), name=name).map(partial(enrich, password="hush"))
    clicks = flow.read(flow.files("s3://key:hush@lake/clicks")).filter(pc.field("n") > 0)
    views, clicks = (rows.event_time("at").key_by("user") for rows in (views, clicks))
    pairs = views.join(clicks, within=5, late=(flow.parquet("/late"), "drop"))
    counts = pairs.key_by("page").aggregate(n="count")
    job = flow.combine(pairs.write(flow.parquet("/pairs")), counts.write(flow.parquet("/counts")))
    return JobOverview("clicks", make_plan(job))


def report(job, worker, second, **fields):
    """Report the same figures for the first source."""
    job.add(worker, Reading(1000 + second, second, {}, {"source 0": StepSample(**fields)}))


def test_steps_follow_their_inputs_and_show_no_secret():
    overview = joined().overview(PROGRESS, [], 0, NOW)
    assert overview.headline.title == "clicks"
    assert [(step.number, step.name, step.inputs) for step in overview.steps] == [
        (1, "views", ()),
        (2, "files source", ()),
        (3, "join by user", (1, 2)),
        (4, "parquet sink", (3,)),
        (5, "late rows to parquet sink", (3,)),
        (6, "aggregate by page", (3,)),
        (7, "parquet sink", (6,)),
    ]
    assert overview.steps[0].details.endswith("views.parquet, then enrich")
    assert b"hush" not in msgspec.json.encode(overview)


def test_nothing_is_shown_before_it_is_measured():
    job = joined()
    report(job, "a", 0)
    overview = job.overview(replace(PROGRESS, checkpoint=0), ["a"], 0, NOW)
    assert (overview.limit, overview.checkpoints) == ("", ())
    for step in overview.steps:
        assert {step.rows_per_s, step.busy, step.blocked, step.watermark, step.lag_s} == {None}


def test_nothing_is_said_about_the_limit_of_a_job_that_is_starting():
    job = joined()
    for second in (0, 1):
        report(job, "a", second)
    overview = job.overview(replace(PROGRESS, epochs=0), ["a"], 1, NOW)
    assert (overview.headline.state, overview.limit) == ("starting", "")


def test_a_paused_source_is_blocked_but_not_by_the_network():
    job = joined()
    for second in (0, 1):
        slow = StepSample(rows_in=second, reading_s=second)
        steps = {"source 0": StepSample(paused_s=second), "source 1": slow}
        job.add("a", Reading(second, second, {}, steps))
    overview = job.overview(PROGRESS, ["a"], 1, NOW)
    assert overview.steps[0].blocked == 1
    assert overview.limit.startswith("Limited by the input of step 2")


@pytest.mark.parametrize("outcome", ["", "finished"])
def test_the_time_as_a_standby_is_no_part_of_a_load(outcome):
    job = joined()
    for second in range(5):
        report(job, "a", second)
        job.overview(PROGRESS, [], second, NOW)
    report(job, "a", 5, busy_s=1)
    assert job.overview(PROGRESS, ["a"], 5, NOW, outcome).steps[0].busy == 1


def test_loads_are_recent_until_the_job_ends():
    job = joined()
    for second in range(21):
        report(job, "a", second, rows_in=second, busy_s=min(second, 10))
        report(job, "b", second, rows_in=2 * second, blocked_s=max(0, second - 16))
    step = job.overview(PROGRESS, ["a", "b"], 20, NOW).steps[0]
    assert (step.rows_in, step.rows_per_s, step.busy, step.blocked) == (60, 3, 0, 0.8)
    step = job.overview(PROGRESS, ["a", "b"], 20, NOW, "finished").steps[0]
    assert (step.busy, step.blocked) == (0.5, 0.2)


def test_a_lost_worker_keeps_its_rows_but_not_its_load_or_watermark():
    job = joined()
    for second in (0, 1):
        report(job, "lost", second, rows_in=100 * second, busy_s=second, watermark=0)
        report(job, "new", second, rows_in=7 * second, watermark=(NOW - 3) * 10**6)
    overview = job.overview(PROGRESS, ["new"], 1, NOW)
    step = overview.steps[0]
    assert (step.rows_in, step.rows_per_s, step.busy, step.lag_s) == (107, 7, 0, 3)
    assert overview.findings == ("1 worker was replaced, so the counts include replayed rows",)


@pytest.mark.parametrize(
    ("other", "shown"),
    [(END_OF_TIME, "2023-11-14T22:13:20Z"), (0, "1970-01-01T00:00:00Z"), (BEGIN_OF_TIME, None)],
)
def test_the_watermark_is_that_of_the_slowest_worker(other, shown):
    job = joined()
    report(job, "a", 0, watermark=NOW * 10**6)
    report(job, "b", 0, watermark=other)
    assert job.overview(PROGRESS, ["a", "b"], 0, NOW).steps[0].watermark == shown


def test_an_unresponsive_worker_is_named_and_its_old_load_is_not_shown():
    job = joined()
    for second in (0, 1):
        report(job, "a", second, busy_s=second)
    overview = job.overview(PROGRESS, ["a"], 9, NOW)
    assert overview.limit == "Limited by a, which has been unresponsive for 8.0 s."
    assert (overview.workers[0].state, overview.steps[0].busy) == ("unresponsive", None)


def test_the_latest_checkpoints_are_listed_once_each():
    job = joined()
    for number in sorted(2 * [*range(1, 20)]):
        progress = replace(PROGRESS, checkpoint=number, checkpoint_at=NOW - 20 + number)
        checkpoints = job.overview(progress, [], number, NOW).checkpoints
    assert [(it.id, it.age_s) for it in checkpoints] == [
        (20 - age, age) for age in range(1, CHECKPOINTS_MAX + 1)
    ]
    assert (checkpoints[0].duration_s, checkpoints[0].size_bytes) == (0.04, 3 << 20)


def busy_overview(name=Run.EVIL):
    job = joined(name)
    for second in (0, 4):
        seconds = {"busy_s": 0.9 * second, "blocked_s": 0.1 * second}
        report(job, "a", second, rows_in=1000 * second, watermark=(NOW - 7) * 10**6, **seconds)
    return job.overview(replace(PROGRESS, checkpoint_at=NOW - 2), ["a"], 4, NOW)


def test_top_shows_the_steps_and_the_last_checkpoint():
    text = " ".join(" ".join(render(busy_overview("views"))).split())
    assert "! Limited by step 1 (views): busy 90% of the time." in text
    assert "1 views 4,000 0 90% 10% 2023-11-14T22:13:13Z 7.0 s" in text
    assert "checkpoint 7 (40 ms, 3.0 MiB), 2.0 s ago" in text
