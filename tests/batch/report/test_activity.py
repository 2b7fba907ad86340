from dataclasses import replace
from pathlib import Path

import pytest

from laminar.admin.overview import Recorder, TaskBar
from laminar.batch.report.activity import CallState, run_activity
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Snapshot, StageProgress, TaskAttempt, WorkerProgress, packed

SPEC = JobSpec(inputs=("a", "b"), by=("id",), out=Path("out"), partitions=4, workers=3)
CALL = CallState("shuffle")
ONE = WorkerProgress(
    "reading", 600, 7_000, 9, 200, 50, 60, 70, packed({0: 5, 3: 1}), packed({1: 2.5})
)
TWO = WorkerProgress("writing", 0, 0, 0, 0, 7, 0, 0, packed({1: 8, 3: 2}), packed({0: 0.5}))
NOW = Snapshot(
    "shuffling", 10.0, 1000, 20_000, 2, (ONE, TWO, None), (7, 8, 9), (0.0, 6.0, 0.0), losses=("x",)
)


def test_activity_summarizes_a_snapshot():
    activity = run_activity(SPEC, NOW, CALL)
    assert (activity.headline.title, activity.headline.subtitle) == ("shuffle by id", "a, b → out")
    assert (activity.headline.read, activity.headline.written) == (0.6, 0.2)
    assert activity.headline.left_s == pytest.approx(15)  # 0.4 of reading and writing took 10 s
    assert [(worker.name, worker.state) for worker in activity.workers] == [
        ("worker 0", "reading"),
        ("worker 1", "unresponsive for 6 s"),
        ("worker 2", "starting"),
    ]
    assert activity.partition_rows == [5, 8, 0, 3]
    assert activity.waited_s == {("worker 0", "worker 1"): 2.5, ("worker 1", "worker 0"): 0.5}
    assert activity.notes == ("x",)


def test_the_title_omits_credentials():
    spec = replace(
        SPEC, inputs=("s3://key:secret@lake/events?region=eu",), out="s3://me:word@lake/o"
    )
    assert run_activity(spec, NOW, CALL).headline.subtitle == "s3://lake/events → s3://lake/o"


def test_progress_uses_bytes_if_the_row_count_is_unknown():
    headline = run_activity(SPEC, replace(NOW, rows_total=None), CALL).headline
    assert (headline.read, headline.written) == (0.35, None)


def test_a_function_whose_input_is_read_has_no_time_left():
    headline = run_activity(SPEC, replace(NOW, rows_total=600, computed=(4, 16)), CALL).headline
    assert (headline.read, headline.written, headline.left_s) == (1, 0.25, None)
    assert headline.state == "running"


def test_a_function_is_running_before_its_first_call_returns():
    assert run_activity(SPEC, replace(NOW, computed=(0, 16)), CALL).headline.state == "running"


def test_the_headline_shows_the_final_state():
    headline = run_activity(SPEC, NOW, CallState("shuffle", "failed", "no space")).headline
    assert (headline.state, headline.ended, headline.left_s) == ("failed: no space", True, None)


@pytest.mark.parametrize("stages", [(), (StageProgress(1, "a → result"),)], ids=["map", "sql"])
def test_each_worker_has_a_lane_with_its_attempts(stages):
    attempts = (
        TaskAttempt(0, 1, 0, 1.0, False, "finished", 3.0),
        TaskAttempt(0, 1, 1, 2.0, False, "failed", 5.0),
        TaskAttempt(0, 1, 2, 3.0, False, "finished", 4.0),
        TaskAttempt(2, 1, 1, 5.0, True),
    )
    activity = run_activity(SPEC, replace(NOW, timeline=attempts, stages=stages), CALL)
    first, second, third = Recorder().add(activity).tasks
    assert [[(bar.start_s, bar.end_s) for bar in row] for row in first.rows] == [
        [(1.0, 3.0), (3.0, 4.0)],
        [(2.0, 5.0)],
    ]
    assert (second.worker, second.rows) == ("worker 1", ())
    assert third.rows == ((TaskBar("stage 1, task 1", 5.0, 10.0, "running", True, stage=1),),)
