"""What grows with the number of workers, counted in messages, bytes and reads, not in seconds."""

import tracemalloc

import pytest

from benchmarks.scale import Fleet
from laminar.io.read.plan import SPLITS_PER_READER
from laminar.repartition.scheduler import Scheduler


def test_splits_that_are_owed_to_all_share_one_set():
    """One for each took 400 MB in the process of a job with a thousand workers."""
    tracemalloc.start()
    try:
        scheduler = Scheduler(2400, 200)
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert not scheduler.done
    assert taken < 3 * 2400 * 200  # two flags for each split and worker, and little else


def test_the_job_of_more_workers_hears_no_more_of_each():
    few, many = Fleet(10), Fleet(40)
    few.run()
    many.run()
    assert many.reads == 4 * few.reads
    assert sum(many.heard.values()) <= 4.1 * sum(few.heard.values())


@pytest.mark.parametrize("slow", [3.0, 4.0, 5.0])
def test_the_others_wait_for_one_split_of_a_slow_worker_not_for_two(slow):
    fleet = Fleet(20, slow={1: slow})
    fleet.run()
    assert fleet.now <= SPLITS_PER_READER + slow


def test_for_a_lost_worker_each_split_is_read_again_once():
    """Not once for each of the others, who tell one after the other what they miss."""
    fleet = Fleet(20)
    fleet.run({SPLITS_PER_READER / 2 + 0.1: 1})
    assert fleet.reads <= fleet.splits * 1.75
