from dataclasses import replace

from laminar.admin.node_activity import node_activity
from laminar.admin.overview import Wait
from laminar.shuffle.statistics import ReceiverStatistics
from tests.admin.snapshots import EMPTY, FULL, PEER, RECEIVED


def test_activity_summarises_peers():
    found = node_activity(FULL)
    assert [(total.name, total.value) for total in found.totals] == [
        ("sent", 24 + 209),  # channels and fetches
        ("before compression", 25 + 214),
        ("received", 13 + 215),
    ]
    assert [(worker.name, worker.state) for worker in found.workers] == [
        ("a", "this node"),
        ("b", "alive"),
        ("c", "dead"),
    ]
    own, peer = ([figure.value for figure in worker.figures] for worker in found.workers[:2])
    assert (own, peer) == ([233, 239, 228, 14], [24, 25, 13, 14])
    assert found.waited_s == {("a", "b"): 7.5}
    assert found.notes == ("1 dead: c",)


def test_activity_of_a_single_node():
    found = node_activity(EMPTY)
    assert [worker.name for worker in found.workers] == ["a"]
    assert (found.waits, found.notes) == ((), ())


def test_peer_with_a_full_receive_window_is_waiting():
    full = replace(RECEIVED, window_used_bytes=900, credit_bytes=100)
    peers = {"b": replace(PEER, channels={"orders": RECEIVED, "lines": full}), "c": PEER}
    found = node_activity(replace(FULL, receiver=ReceiverStatistics(peers, {}, 0)))
    assert found.waits == (Wait("b", "a", 1.0),)
