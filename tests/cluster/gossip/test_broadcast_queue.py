"""The broadcast queue: retransmissions and rate limit."""

from laminar.cluster.gossip.broadcast_queue import PAUSES, TIMES, BroadcastQueue

NEVER = float("inf")


def test_change_is_retransmitted_with_pauses():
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


def test_rapid_changes_are_rate_limited():
    queue = BroadcastQueue(1.0)
    queue.queue_heartbeat("a")
    queue.take(100.0)
    queue.changed("b", 0)
    assert queue.due == queue.next_at == 100.0 + 1 / PAUSES


def test_repeated_change_keeps_its_start_version():
    """A peer that missed the first broadcast can still apply the second."""
    queue = BroadcastQueue(1.0)
    queue.changed("a", 3)
    queue.take(100.0)
    queue.changed("a", 4)
    assert [queue.take(101.0 + turn)[0] for turn in range(TIMES)] == [{"a": 3}] * TIMES
    queue.changed("a", 5)
    assert queue.take(110.0)[0] == {"a": 5}


def test_heartbeat_is_broadcast_without_a_delta():
    queue = BroadcastQueue(1.0)
    queue.queue_heartbeat("a")
    assert queue.take(100.0) == ({"a": None}, [])


def test_heartbeat_cancels_an_unresponsive_hint():
    queue = BroadcastQueue(1.0)
    queue.queue_unresponsive("a")
    queue.queue_unresponsive("b")
    queue.queue_heartbeat("a")
    assert queue.take(100.0) == ({"a": None}, ["b"])


def test_unresponsive_hint_is_broadcast_once():
    queue = BroadcastQueue(1.0)
    queue.queue_unresponsive("a")
    assert queue.take(100.0) == ({}, ["a"])
    assert len(queue) == 0
