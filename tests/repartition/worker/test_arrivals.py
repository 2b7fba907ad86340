from laminar.repartition.worker.arrivals import Arrivals


def test_rows_count_by_partition_until_their_read_has_ended():
    arrivals = Arrivals()
    arrivals.begin(1, read=7)
    assert arrivals.add(1, [(0, 0, 5), (2, 5, 8)])
    assert arrivals.add(1, [(2, 0, 4)])
    assert list(arrivals) == [(7, {0: 5, 2: 7})]
    assert arrivals.end(1, rows=20)
    assert list(arrivals) == []
    assert arrivals.take_ended() == {7: 20}


def test_of_a_lost_sender_it_is_known_how_far_it_came():
    arrivals = Arrivals()
    arrivals.begin(0, read=3)
    arrivals.add(0, [(4, 0, 9)])
    assert arrivals.forget(0, reads=6) == (3, {4: 9})
    assert arrivals.forget(0, reads=6) == (None, {})
    assert not arrivals.add(0, [(4, 0, 9)])  # whatever may still come of it
    arrivals.begin(0, read=5)
    assert list(arrivals) == []
    arrivals.begin(0, read=6)  # by the next process there
    arrivals.begin(1, read=2)
    assert list(arrivals) == [(6, {}), (2, {})]


def test_what_was_for_the_process_before_is_not_taken():
    arrivals = Arrivals(since=5)
    assert not arrivals.add(0, [(1, 0, 2)])  # the rest of a read that had begun
    arrivals.begin(0, read=4)
    assert not arrivals.add(0, [(1, 0, 2)])
    arrivals.end(0, rows=9)
    assert not arrivals.take_ended()
    arrivals.begin(0, read=5)
    assert arrivals.add(0, [(1, 0, 2)])
    arrivals.end(0, rows=9)
    assert arrivals.take_ended() == {5: 9}


def test_all_that_came_is_counted_with_what_there_was():
    arrivals = Arrivals(rows={1: 100, 2: 0})
    for sender, end in (
        (0, lambda it: arrivals.end(it, rows=9)),
        (1, lambda it: arrivals.forget(it, reads=9)),
    ):
        arrivals.begin(sender, read=3)
        arrivals.add(sender, [(1, 0, 2), (2, 2, 7)])
        end(sender)
    assert arrivals.rows == {1: 104, 2: 10}


def test_reads_that_end_beside_others_are_told_of_together():
    """A thousand workers hear of the end of each of twelve thousand reads."""
    arrivals = Arrivals()
    for sender in range(9):
        arrivals.begin(sender, read=sender)
    assert [arrivals.end(sender, rows=7) for sender in range(9)] == [False] * 8 + [True]
    assert arrivals.take_ended() == dict.fromkeys(range(9), 7)
    assert not arrivals.take_ended()
