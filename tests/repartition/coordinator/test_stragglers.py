import pytest

from laminar.repartition.coordinator.stragglers import Stragglers
from laminar.repartition.scheduler import Read

SMALL, USUAL, LARGE = range(3)


@pytest.fixture
def stragglers():
    """Worker 0 has read a usual split in 20 s."""
    timed = Stragglers([0, 1000, 50_000])
    timed.observe(0, [Read(0, USUAL, ())], 0)
    timed.done(0, 0, 20)
    return timed


@pytest.mark.parametrize(("split", "limit_s"), [(SMALL, 10), (USUAL, 60), (LARGE, 3000)])
def test_the_read_deadline_scales_with_the_split_size(stragglers, split, limit_s):
    for now in (100, 105):
        stragglers.observe(1, [Read(1, split, ())], now)
    assert not stragglers.is_overdue(1, 99 + limit_s)
    assert stragglers.is_overdue(1, 101 + limit_s)


def test_no_read_is_overdue_before_the_first_one_completes():
    stragglers = Stragglers([1])
    stragglers.observe(0, [Read(0, 0, ())], 0)
    assert not stragglers.is_overdue(0, 1e9)


@pytest.mark.parametrize("read", [[], [Read(2, USUAL, ())]])
def test_a_replacement_worker_does_not_inherit_the_read_timer(stragglers, read):
    stragglers.observe(1, [Read(1, USUAL, ())], 0)
    stragglers.observe(1, read, 100)
    assert not stragglers.is_overdue(1, 101)


def test_a_recalled_split_is_not_recalled_again(stragglers):
    stragglers.observe(1, [Read(1, USUAL, ())], 0)
    stragglers.recalled(1)
    stragglers.observe(0, [Read(2, USUAL, ())], 100)
    assert not stragglers.is_overdue(0, 1e9)


def test_concurrent_reads_are_timed_separately(stragglers):
    first, second, third = (Read(number, USUAL, ()) for number in (1, 2, 3))
    stragglers.observe(1, [first, second], 100)
    stragglers.done(1, second.number, 120)
    stragglers.observe(1, [first, third], 120)
    assert not stragglers.is_overdue(1, 159)
    assert stragglers.is_overdue(1, 161)
