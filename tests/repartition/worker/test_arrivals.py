import pytest

from laminar.errors import PeerLostError
from laminar.repartition.worker.arrivals import Arrivals
from laminar.repartition.worker.deliveries import ReadEnd, Rows


def rows(read, *runs, first=True):
    return Rows(read, first, None, list(runs))


def test_interleaved_reads_are_counted_by_partition_until_they_end():
    arrivals = Arrivals()
    assert arrivals.add(1, rows(7, (0, 0, 5), (2, 5, 8)))
    assert arrivals.add(1, rows(8, (2, 0, 1)))
    assert arrivals.add(1, rows(7, (2, 0, 4), first=False))
    assert list(arrivals) == [(7, {0: 5, 2: 7}), (8, {2: 1})]
    assert not arrivals.end(1, ReadEnd(7, 20, 12))
    assert list(arrivals) == [(8, {2: 1})]
    assert arrivals.end(1, ReadEnd(8, 3, 1))
    assert arrivals.take_ended() == {7: 20, 8: 3}
    assert not arrivals.take_ended()


def test_forgetting_a_sender_returns_its_reads_and_rejects_their_rest():
    arrivals = Arrivals()
    for sender, read in ((0, 3), (1, 2), (0, 4)):
        arrivals.add(sender, rows(read, (4, 0, read)))
    assert arrivals.forget(0, reads=6) == ((3, {4: 3}), (4, {4: 4}))
    assert arrivals.forget(0, reads=6) == ()
    assert not arrivals.add(0, rows(3, (4, 0, 9), first=False))
    assert not arrivals.add(0, rows(5, (4, 0, 9)))
    assert arrivals.add(0, rows(6, (4, 0, 1)))  # from its replacement
    assert list(arrivals) == [(2, {4: 2}), (6, {4: 1})]


def test_reads_for_the_previous_incarnation_are_rejected():
    arrivals = Arrivals(since=5)
    assert not arrivals.add(0, rows(4, (1, 0, 2)))
    arrivals.end(0, ReadEnd(4, 9, 2))
    assert not arrivals.take_ended()
    arrivals.end(0, ReadEnd(5, 9, 0))
    assert arrivals.take_ended() == {5: 9}


def test_totals_include_all_reads():
    arrivals = Arrivals()
    for sender in range(3):
        arrivals.add(sender, rows(sender, (1, 0, 2), (2, 2, 7)))
    arrivals.end(0, ReadEnd(0, 9, 7))
    arrivals.forget(1, reads=9)
    assert arrivals.rows == {1: 6, 2: 15}


def test_a_read_with_missing_rows_is_an_error():
    arrivals = Arrivals()
    with pytest.raises(PeerLostError, match="rows from worker 3 were lost"):
        arrivals.add(3, rows(0, (1, 0, 2), first=False))
    with pytest.raises(PeerLostError, match="rows from worker 3 were lost"):
        arrivals.end(3, ReadEnd(1, 9, 2))
