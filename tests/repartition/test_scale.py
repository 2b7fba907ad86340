"""Scaling with the number of workers, measured in messages, bytes and reads, not in seconds."""

import tracemalloc

import pytest

from benchmarks.scale import Fleet
from laminar.io.read.plan import SPLITS_PER_READER
from laminar.repartition.scheduler import Scheduler


def test_splits_pending_for_all_workers_share_one_set():
    """A set per split would take 400 MB in the driver of a job with a thousand workers."""
    tracemalloc.start()
    try:
        scheduler = Scheduler(2400, 200)
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert not scheduler.done
    assert taken < 3 * 2400 * 200  # two flags for each split and worker, and little else


def test_messages_per_worker_do_not_grow_with_the_worker_count():
    few, many = Fleet(10), Fleet(40)
    few.run()
    many.run()
    assert many.reads == 4 * few.reads
    assert sum(many.received.values()) <= 4.1 * sum(few.received.values())


@pytest.mark.parametrize("slow", [3.0, 4.0, 5.0])
def test_a_slow_worker_delays_the_run_by_at_most_one_split(slow):
    fleet = Fleet(20, slow={1: slow})
    fleet.run()
    assert fleet.now <= SPLITS_PER_READER + slow


def test_a_lost_worker_causes_at_most_one_reread_per_split():
    """Not once per surviving worker, although each reports its missing rows separately."""
    fleet = Fleet(20)
    fleet.run({SPLITS_PER_READER / 2 + 0.1: 1})
    assert fleet.reads <= fleet.splits * 1.75
