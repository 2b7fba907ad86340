from laminar.flow.control.worker_membership import SPARE_AFTER_S, WorkerMembership


def started(wanted: int = 2) -> WorkerMembership:
    """All workers and the spare are ready."""
    membership = WorkerMembership(wanted)
    for now in (0.0, SPARE_AFTER_S):
        for name in membership.missing(now):
            membership.joined(name, now)
    return membership


def test_the_spare_worker_starts_after_a_delay():
    membership = WorkerMembership(2)
    assert membership.missing(0.0) == ["worker-1", "worker-2"]
    assert membership.missing(0.0) == []
    membership.joined("worker-2", 0.0)
    assert membership.members == ()
    membership.joined("worker-1", 0.0)
    assert membership.members == ("worker-2", "worker-1")
    assert membership.missing(0.0) == []
    assert membership.wake_at == SPARE_AFTER_S
    assert membership.missing(membership.wake_at) == ["worker-3"]


def test_the_spare_worker_replaces_a_dead_one_at_once():
    membership = started()
    membership.left("worker-1", 5.0)
    assert membership.members == ("worker-2", "worker-3")
    assert (membership.missing(5.0), membership.restarts) == (["worker-4"], 1)


def test_the_remaining_workers_continue_without_a_spare():
    membership = started()
    membership.left("worker-1", 5.0)
    membership.left("worker-2", 5.0)
    assert membership.members == ("worker-3",)
    membership.joined(membership.missing(5.0)[0], 0.0)
    assert len(membership.members) == 2


def test_a_replacement_takes_over_when_all_workers_are_dead():
    membership = started(1)
    for name in ("worker-1", "worker-2"):
        membership.left(name, 5.0)
    (name, *_) = membership.missing(5.0)
    membership.joined(name, 0.0)
    assert membership.members == (name,)


def test_a_worker_that_exits_during_startup_is_started_again():
    membership = WorkerMembership(1)
    membership.left(*membership.missing(0.0), 1.0)
    assert (membership.missing(1.0), membership.restarts) == (["worker-2"], 0)


def test_a_job_starts_without_late_workers_and_adds_them_later():
    membership = WorkerMembership(3)
    membership.missing(0.0)
    membership.joined("worker-2", 1.0)
    assert (membership.missing(2.0), membership.members) == ([], ())
    membership.stop_waiting(16.0)
    assert membership.missing(16.0) == []
    assert (membership.members, membership.wake_at) == (("worker-2",), 16.0 + SPARE_AFTER_S)
    membership.joined("worker-1", 60.0)
    assert membership.members == ("worker-2", "worker-1")
