import random
from math import inf

from laminar.flow.control.worker_membership import (
    PATIENCE_S,
    SPARE_AFTER_S,
    STILLBORN_MAX,
    WorkerMembership,
)


def started(wanted: int = 2) -> WorkerMembership:
    """All workers and the spare one are ready."""
    membership = WorkerMembership(wanted, random.Random(1))
    for now in (0.0, SPARE_AFTER_S):
        for name in membership.missing(now):
            membership.came(name, now)
    return membership


def test_the_spare_one_comes_when_the_job_has_run_for_a_while():
    membership = WorkerMembership(2, random.Random(1))
    assert membership.missing(0.0) == ["worker-1", "worker-2"]
    assert membership.missing(0.0) == []
    membership.came("worker-2", 0.0)
    assert membership.members == ()
    membership.came("worker-1", 0.0)
    assert membership.members == ("worker-2", "worker-1")
    assert membership.missing(0.0) == []
    assert membership.wake_at == SPARE_AFTER_S
    assert membership.missing(membership.wake_at) == ["worker-3"]


def test_the_spare_one_takes_the_place_of_the_dead_at_once():
    membership = started()
    assert membership.went("worker-1", 5.0)
    assert membership.members == ("worker-2", "worker-3")
    assert (membership.missing(5.0), membership.restarts) == (["worker-4"], 1)


def test_without_a_spare_one_the_others_go_on_alone():
    membership = started()
    membership.went("worker-1", 5.0)
    membership.went("worker-2", 5.0)
    assert membership.members == ("worker-3",)
    membership.came(membership.missing(5.0)[0], 0.0)
    assert len(membership.members) == 2


def test_when_all_are_dead_the_next_ones_take_over():
    membership = started(1)
    for name in ("worker-1", "worker-2"):
        membership.went(name, 5.0)
    (name, *_) = membership.missing(5.0)
    membership.came(name, 0.0)
    assert membership.members == (name,)


def test_workers_that_die_before_they_are_ready_are_started_less_and_less_often():
    membership = WorkerMembership(1, random.Random(1))
    now, pauses = 0.0, []
    while True:
        (name,) = membership.missing(now)
        if not membership.went(name, now):
            break
        assert membership.missing(now) == []
        pauses.append(membership.wake_at - now)
        now = membership.wake_at
    assert len(pauses) == STILLBORN_MAX - 1
    assert pauses == sorted(pauses)
    assert now < inf


def test_a_job_begins_without_those_that_are_late_and_takes_them_in():
    membership = WorkerMembership(3, random.Random(1))
    membership.missing(0.0)
    membership.came("worker-2", 1.0)
    assert membership.missing(2.0) == []
    assert (membership.members, membership.wake_at) == ((), 1.0 + PATIENCE_S)
    membership.missing(membership.wake_at)
    began = 1.0 + PATIENCE_S
    assert (membership.members, membership.wake_at) == (("worker-2",), began + SPARE_AFTER_S)
    membership.came("worker-1", 60.0)
    assert membership.members == ("worker-2", "worker-1")
