"""What is told at once, how often, and not too often."""

from laminar.cluster.gossip.broadcast_queue import PAUSES, TIMES, BroadcastQueue

NEVER = float("inf")


def test_what_is_new_is_told_a_few_times_with_a_pause():
    queue = BroadcastQueue(1.0)
    assert queue.due == NEVER
    queue.changed("a", 3)
    now = 100.0
    assert queue.due <= now
    for _ in range(TIMES):
        assert queue.due < now + 1
        assert queue.take(now) == ({"a": 3}, [])
        now += 1 / PAUSES
        assert queue.due in (now, NEVER)
    assert queue.due == NEVER
    assert len(queue) == 0


def test_news_that_come_fast_wait_for_the_pause():
    queue = BroadcastQueue(1.0)
    queue.queue_heartbeat("a")
    queue.take(100.0)
    queue.changed("b", 0)
    assert queue.due == queue.next_at == 100.0 + 1 / PAUSES


def test_what_changes_again_is_told_from_where_it_began():
    """Who missed the first telling can take the second one all the same."""
    queue = BroadcastQueue(1.0)
    queue.changed("a", 3)
    queue.take(100.0)
    queue.changed("a", 4)
    assert [queue.take(101.0 + turn)[0] for turn in range(TIMES)] == [{"a": 3}] * TIMES
    queue.changed("a", 5)
    assert queue.take(110.0)[0] == {"a": 5}


def test_that_a_node_lives_is_told_without_its_changes():
    queue = BroadcastQueue(1.0)
    queue.queue_heartbeat("a")
    assert queue.take(100.0) == ({"a": None}, [])


def test_who_lives_is_no_longer_silent():
    queue = BroadcastQueue(1.0)
    queue.queue_unresponsive("a")
    queue.queue_unresponsive("b")
    queue.queue_heartbeat("a")
    assert queue.take(100.0) == ({"a": None}, ["b"])


def test_who_does_not_answer_is_told_once():
    queue = BroadcastQueue(1.0)
    queue.queue_unresponsive("a")
    assert queue.take(100.0) == ({}, ["a"])
    assert len(queue) == 0
