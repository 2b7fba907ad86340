"""The task simulator detects bugs planted in the scheduler."""

import pytest

from laminar.batch.scheduling.holders import Holders
from laminar.batch.scheduling.lineage import Lineage
from laminar.batch.scheduling.placement import Placement
from laminar.batch.scheduling.retries import Retries
from laminar.batch.scheduling.scheduler import Scheduler
from tests.consensus_simulation.ledger import Violation
from tests.simulation.test_planted_bugs import plant
from tests.task_simulation.world import run_seed

SEEDS = range(3000)
"""Each bug must be found within these seeds."""

BUGS = {
    "readers keep rows of an output that has changed": (
        (Lineage.finish, "digest != task.digest", "False"),
        {"result"},
    ),
    "a running reader of a changed output continues": (
        (Scheduler._invalidate, "self._attempts.cancel(reader)", "pass"),
        {"result", "needless", "exclusive", "drop", "leak"},
    ),
    "every rerun resets the readers": (
        (Lineage.finish, "digest != task.digest", "True"),
        {"drop"},
    ),
    "every lost output is computed again": (
        (Lineage._propagate_need, "task.output is None and task.is_needed", "task.output is None"),
        {"needless"},
    ),
    "a full disk drops outputs that are being read": (
        (Scheduler._evict_consumed, "producers[output].is_consumed", "True"),
        {"drop", "hang"},
    ),
    "a function starts while its cancelled attempt runs": (
        (Placement.start_waiting, "task.stage.is_exclusive and", "False and"),
        {"exclusive"},
    ),
    "a slow function gets a second attempt": (
        (Scheduler._needs_second_attempt, "or task.stage.is_exclusive", ""),
        {"exclusive"},
    ),
    "a drained worker stops while its outputs are read": (
        (Scheduler._drain_workers, "self._attempts.have_ended_before(worker.moved_before)", "True"),
        {"retire"},
    ),
    "the inputs of a merge are kept": (
        (Scheduler.attempt_finished, "task.stage.replaces_inputs", "False"),
        {"scratch"},
    ),
    "merges wait for a lost worker": (
        (Scheduler.worker_lost, "self._placement.assignments.withdraw(worker)", "pass"),
        {"hang"},
    ),
    "a needless copy is kept": (
        (Holders.end_copy, "self._emit(Drop(target.name, copy))", "pass"),
        {"leak"},
    ),
    "a task is blamed for its neighbour's crashes": (
        (Retries.runs_alone, "task in self._failures and", "False and"),
        {"blame"},
    ),
}


@pytest.mark.parametrize(("patch", "_"), BUGS.values(), ids=BUGS.keys())
def test_a_bug_can_still_be_planted(monkeypatch, patch, _):
    plant(monkeypatch, *patch)


@pytest.mark.nightly
@pytest.mark.parametrize(("patch", "invariants"), BUGS.values(), ids=BUGS.keys())
def test_a_planted_bug_is_found(monkeypatch, patch, invariants):
    plant(monkeypatch, *patch)
    with pytest.raises(Violation) as raised:
        list(map(run_seed, SEEDS))
    assert raised.value.invariant in invariants
