"""The report, the dashboard and ``EXPLAIN ANALYZE`` of real jobs."""

import json
import os
import random
import re
import signal
import time
from dataclasses import replace

import datafusion
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.admin.overview import Recorder
from laminar.admin.page import saved_page
from laminar.batch.report import diagnosis
from laminar.batch.report.activity import CallState, run_activity
from laminar.batch.report.progress import Progress
from laminar.batch.report.stage_record import TaskResult
from laminar.batch.scheduling.stages import TaskId
from laminar.batch.summary import Snapshot, StageProgress
from laminar.cli.main import main
from laminar.errors import ConfigError, FunctionError, QueryError
from laminar.support.task_times import TaskTimes
from laminar.support.units import duration
from tests import browser
from tests.admin.clients import open_events, token_in
from tests.batch.test_faults import marks

__all__ = ["marks"]

EVIL = "</script><!--<img src=x onerror=alert(1)>"
GROUPS = "select id % 7 as k, count(*) from t group by 1"
in_asyncio = pytest.mark.parametrize("anyio_backend", ["asyncio"])


@pytest.fixture(scope="module")
def context(numbers):
    with laminar.Context(numbers, workers=2, dashboard=True) as context:
        context.sql(GROUPS)
        context.map_partitions(lambda t: t, by="id", partitions=4)  # no later task imports anything
        yield context


@pytest.fixture
def report(tmp_path, monkeypatch):
    monkeypatch.setattr(diagnosis, "OVERHEAD_MIN_S", 600)  # a busy machine is slow to start workers
    return tmp_path / "job.html"


@pytest.fixture(scope="module")
def skewed(tmp_path_factory):
    ids, path = np.arange(60_000), tmp_path_factory.mktemp("skewed") / "t.parquet"
    pq.write_table(pa.table({"k": np.where(ids % 5, 42, ids), "v": ids}), path, row_group_size=9999)
    return {"t": path}


def overview_in(report):
    return json.loads(re.search(r'application/json">(.*?)</script>', report.read_text())[1])


def live_overview(url):
    with open_events(url) as events:
        return json.loads(next(line for line in events if line.startswith(b"data:"))[5:])


def slow_udf(seconds_per_row):
    def lookup(values):
        time.sleep(seconds_per_row * len(values))
        return values

    return [datafusion.udf(lookup, [pa.int64()], pa.int64(), "volatile", "lookup")]


@pytest.mark.parametrize("kind", ["map", "sql"])
@pytest.mark.slow
def test_a_slow_function_is_named(context, report, kind):
    def lookup(t):
        time.sleep(0.5)
        return t

    if kind == "map":
        context.map_partitions(lookup, by="id", partitions=4, report=report)
    else:
        context.sql("select sum(lookup(id)) from t", udfs=slow_udf(1 / 2000), report=report)
    overview = overview_in(report)
    assert "limited by the function lookup" in overview["limit"]
    assert "lookup" in overview["headline"]["title"]
    assert max(stage["phases"]["computing"] for stage in overview["graph"]) >= 1.9
    assert "hot key" not in str(overview)


@pytest.mark.parametrize("kind", ["map", "sql", "shuffle"])
@pytest.mark.slow
def test_a_hot_key_is_named(context, skewed, report, kind):
    def per_row(t):
        time.sleep(len(t.read_all()) / 50_000)

    options = {"partitions": 8, "report": report}
    if kind == "map":
        context.map_partitions(per_row, skewed, by="k", **options)
    elif kind == "sql":
        query = "select lookup(lag(v) over (partition by k order by v)) from t"
        context.sql(query, skewed, udfs=slow_udf(1 / 50_000), **options)
    else:
        # The sampled rows depend on the order in which the row groups are read.
        one_reader = {"workers": 1, "threads": 1}
        laminar.run_shuffle(skewed["t"], by="k", out=report.parent / "out", **one_reader, **options)
    overview = overview_in(report)
    text = overview["limit"]
    if kind == "shuffle":
        text += str(overview["findings"])
    assert re.search(r"hot key:? k = 42, with (7[89]|8[012])% of the rows of stage 1", text)
    assert [stage["rows"] for stage in overview["graph"] if stage["number"] == 1] == [60_000]


def test_the_sentence_names_each_other_limit():
    stage = StageProgress(1, "", seconds=10, tasks=9, is_finished=True, median_s=1, largest_s=1)
    for changes, seconds, planning_s, text in (
        ({"fetching_s": 8, "computing_s": 2}, 10, 0, "fetching rows from other tasks: 80%"),
        ({"writing_s": 8, "spilled_bytes": 2048}, 10, 0, "with 2.0 KiB spilled"),
        ({"reading_s": 9, "largest_s": 8}, 10, 0, "input files in one task"),
        ({"computing_s": 4, "lost_s": 5, "retries": 2}, 10, 0, "errors or lost workers"),
        (
            {"computing_s": 4},
            10,
            30,
            "planning, which lists and inspects the inputs: 30.0 s of 40.0",
        ),
        ({"computing_s": 4}, 50, 0, "publishing"),
        ({"computing_s": 1, "waiting_s": 9}, 10, 0, "the wait for its first worker"),
    ):
        stages = [replace(stage, **changes)]
        assert text in diagnosis.describe_bottleneck(stages, seconds, planning_s, "")


@pytest.mark.slow
def test_explain_analyze_has_the_figures_of_the_report(context, report):
    script = f"create view v as {GROUPS}; /* why? */ EXPLAIN\nANALYZE select * from v"
    [text] = context.sql(script, report=report).read_all()["plan"].to_pylist()
    overview = overview_in(report)
    assert text.startswith(overview["limit"])
    assert overview["graph"][-1]["rows"] == 7
    for stage in overview["graph"]:
        assert f"stage {stage['number']}: {stage['description']}\n  {stage['rows']} rows" in text
        assert (
            f"median {duration(stage['median_s'])}, largest {duration(stage['largest_s'])}" in text
        )
        assert f"fetching {duration(stage['phases']['fetching'])}" in text
    with pytest.raises(ConfigError, match="discards the result"):
        context.sql("explain analyze select 1", out=report.parent / "out")


@pytest.mark.slow
def test_the_command_analyzes_and_reports_a_query_that_cannot_be_planned(numbers, report, capfd):
    options = [f"--input=t={numbers['t']}", "--workers=1", f"--report={report}"]
    assert main(["sql", f"explain analyze {GROUPS}", *options]) == 0
    assert capfd.readouterr().out.startswith(overview_in(report)["limit"])
    assert main(["sql", "select nothing from t", "--json", *options]) == 1
    error = json.loads(capfd.readouterr().out)["error"]
    assert error["type"] == "QueryError"
    assert error["message"].split() == overview_in(report)["error"].split()


def test_a_report_inside_the_output_is_refused(context, report):
    with pytest.raises(ConfigError, match="put it beside out"):
        context.sql("select 1", out=report.parent, report=report)
    assert not list(report.parent.iterdir())


@pytest.mark.slow
def test_an_interrupted_job_has_a_report(context, report):
    def interrupt(snapshot):
        if any(attempt.stage == 2 for attempt in snapshot.attempts):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        context.map_partitions(
            lambda t: time.sleep(0.1), by="id", partitions=99, report=report, on_progress=interrupt
        )
    overview = overview_in(report)
    assert (overview["headline"]["state"], overview["error"]) == ("interrupted", "")
    assert [stage["inputs"] for stage in overview["graph"]] == [[], [0], [1]]


def test_the_dashboard_of_a_context_shows_each_job_as_its_report_does(context, report):
    for query in ("select 1", GROUPS):
        context.sql(query, report=report)
        live, saved = live_overview(context.dashboard_url), overview_in(report)
        assert token_in(context.dashboard_url) not in report.read_text() + repr(context)
        assert (live["headline"]["title"], live["headline"]["ended"]) == (query, False)
        assert all(live[key] == saved[key] for key in ("graph", "tasks", "limit"))


@pytest.mark.slow
def test_the_dashboard_of_a_call_ends_with_it(numbers, capsys):
    def look(_):
        urls.extend(re.findall(r"dashboard: (\S+)", capsys.readouterr().err))
        titles.add(live_overview(urls[0])["headline"]["title"])

    urls, titles = [], set()
    laminar.sql(GROUPS, numbers, workers=1, dashboard=True, on_progress=look)
    assert titles == {GROUPS}
    with pytest.raises(OSError, match="refused"):
        live_overview(urls[0])


@pytest.mark.slow
def test_a_report_holds_no_secret(numbers, report, monkeypatch):
    def connect(t, password="hunter2"):
        raise ValueError(
            f"postgres://me:{password}@db {[os.environ[name] for name in variables]}",
            {"token": "hunter2"},
            f"password: {password}",
            f"GET /geocode?q=1&key={password}",
        )

    variables = "API_TOKEN", "DB_PASS", "STRIPE_KEY"
    for name in variables:
        monkeypatch.setenv(name, f"hunter2-from-{name}")
    with pytest.raises(FunctionError, match="hunter2"):
        laminar.map_partitions(connect, numbers, by="id", workers=1, report=report)
    assert "ValueError" in overview_in(report)["error"]
    assert "hunter2" not in report.read_text()


@pytest.mark.slow
@browser.missing
@in_asyncio
async def test_the_page_shows_text_as_text_and_only_the_panels_that_have_data(
    context, numbers, report, marks
):
    def doomed(values):
        if marks.take("killed"):
            os.kill(os.getpid(), signal.SIGKILL)
        raise ValueError(evil)

    evil, udf = EVIL, datafusion.udf(doomed, [pa.int64()], pa.int64(), "volatile", "doomed")
    query = f'select doomed(count(*)) from (\n select distinct id from "{EVIL}")'
    with pytest.raises(QueryError):
        context.sql(query, {EVIL: numbers["t"]}, udfs=[udf], report=report)
    async with browser.browser() as page:
        await page.open(report.as_uri())
        await page.until("document.querySelector('.plan')")
        for part in ("#query", "#error", "#stages"):
            assert EVIL in await page.evaluate(f"document.querySelector('{part}').innerText")
        for part, count in {"img": 0, ".edge": 2, "rect.lost": 1, "rect.failed": 1}.items():
            assert await page.evaluate(f"document.querySelectorAll('{part}').length") == count
        headings = await page.evaluate("[...document.querySelectorAll('h2')].map(h => h.innerText)")
        assert set(headings) - {"exchanged"} == {
            "Stages",
            "Tasks",
            "Time of the tasks in each stage",
            "rows emitted",
        }
        assert page.errors == []


def large_job(tasks, workers=32):
    """In each of four stages, task 500 is lost once and task 900 is slow."""
    progress, rng, clocks = Progress(), random.Random(0), [0.0] * workers
    for stage in range(1, 5):
        clocks = [max(clocks)] * workers
        progress.stage_added(
            StageProgress(stage, "", tasks=tasks // 4, inputs=(stage - 1,), started_s=clocks[0])
        )
        for task in range(tasks // 4):
            worker, number = clocks.index(min(clocks)), stage * tasks + task
            if task == 500:
                progress.attempt_started(-number, worker, TaskId(stage, task), clocks[worker])
                progress.attempt_ended(-number, "failed", clocks[worker], is_lost=True)
            progress.attempt_started(number, worker, TaskId(stage, task), clocks[worker])
            seconds = 900 if task == 900 else rng.uniform(0.5, 1.5)
            clocks[worker] += seconds
            progress.attempt_finished(number, TaskResult(1, 8), TaskTimes(seconds), clocks[worker])
        progress.stage_completed(stage, max(clocks))
    snapshot = Snapshot("running", max(clocks), None, 0, 0, (None,) * workers, (), (0,) * workers)
    return replace(snapshot, all_stages=progress.stages(max(clocks)), timeline=progress.timeline)


@pytest.mark.slow
@browser.missing
@in_asyncio
async def test_100_000_tasks_give_a_small_page_that_keeps_the_notable_ones(report):
    snapshot = large_job(100_000)
    assert sum(bar.count for bar in snapshot.timeline) == 100_004
    assert [bar.count for bar in snapshot.timeline if bar.ended_s - bar.started_s > 899] == [1] * 4
    report.write_text(
        saved_page(Recorder().add(run_activity(None, snapshot, CallState("q", "finished"))))
    )
    assert report.stat().st_size < 600_000
    async with browser.browser() as page:
        await page.open(report.as_uri())
        await page.until("document.querySelector('.legend')")
        assert re.search(r"retry: 4\s+lost: 4", await page.evaluate("document.body.innerText"))
        assert await page.evaluate("document.querySelectorAll('*').length") < 7000
