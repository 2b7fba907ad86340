"""The exceptions of the batch model excuse nothing else."""

from dataclasses import dataclass

import pytest

from tests.histories.batch_model import BatchModel
from tests.histories.readers import Reading
from tests.histories.steps import BatchJob, Row, Target, Violation

MARKER_FAILURE = Reading("reader", None, has_marker=True)


@dataclass(eq=False)
class FakeRun:
    job: BatchJob
    has_begun_commit: bool
    outcome: str | None = None
    has_suffered_fault: bool = False
    is_undisturbed: bool = True
    name = messages = ""


def reading(*versions):
    """The rows of Monday, as many as there are ``versions``."""
    return Reading("reader", [Row(2 * at, 1, version) for at, version in enumerate(versions)])


def run(model, outcome, *, has_begun_commit=True, **options):
    started = FakeRun(BatchJob("map", "overwrite", **options), has_begun_commit=False)
    model.start(started, tuple(reading(0, 0).rows))
    started.outcome, started.has_begun_commit = outcome, has_begun_commit
    started.has_suffered_fault = outcome == "killed"
    started.is_undisturbed = outcome != "killed"
    model.end(started)


@pytest.fixture
def model():
    published = BatchModel(Target(in_bucket=True))
    run(published, "succeeded")
    return published


@pytest.mark.parametrize("seen", [reading(0, 0), reading(1, 1), MARKER_FAILURE])
def test_an_interrupted_commit_may_count_or_leave_the_marker(model, seen):
    run(model, "killed", version=1)
    model.check([seen])


@pytest.mark.parametrize("seen", [reading(0, 1), reading(1), reading(), Reading("reader", None)])
def test_an_interrupted_commit_excuses_no_partial_output(model, seen):
    run(model, "killed", version=1)
    with pytest.raises(Violation):
        model.check([seen])


@pytest.mark.parametrize("seen", [reading(1, 1), MARKER_FAILURE])
def test_a_run_that_dies_before_its_commit_changes_nothing(model, seen):
    run(model, "killed", has_begun_commit=False, version=1)
    with pytest.raises(Violation):
        model.check([seen])


def test_the_next_success_must_remove_the_marker(model):
    run(model, "killed")
    run(model, "succeeded")
    with pytest.raises(Violation, match="readable"):
        model.check([MARKER_FAILURE])


def test_an_undisturbed_overwrite_must_succeed(model):
    with pytest.raises(Violation, match="liveness"):
        run(model, "refused")


@pytest.mark.parametrize(("first", "second"), [(True, True), ("a", "b")])
def test_only_the_same_name_may_reuse_the_work_of_other_code(model, first, second):
    run(model, "killed", has_begun_commit=False, version=1, resume=first)
    run(model, "succeeded", version=2, resume=second)
    with pytest.raises(Violation, match="rows"):
        model.check([reading(1, 2)])
