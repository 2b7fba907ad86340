"""Nodes that send rows to each other without end; one is killed, or has no time for the others."""

from contextlib import ExitStack

import pytest

from tests.hosts.cluster import Cluster
from tests.hosts.node import BUSY

LOOPS = {"a": "asyncio", "b": "uvloop", "c": "trio", "d": "asyncio"}


@pytest.mark.nightly
def test_a_killed_node_that_comes_back_elsewhere_is_told_and_sent_to_again():
    with ExitStack() as stack:
        cluster = Cluster(stack, LOOPS)
        cluster.wait_whole()
        *survivors, killed = cluster.nodes.values()
        # A node that starts slowly can be declared dead before it connects. That error precedes
        # its first rows, which have arrived by now.
        for node in survivors:
            node.forget("error")
        killed.kill()
        cluster.wait_flow("abc")
        again = cluster.start("d")
        for node in survivors:
            node.wait_told("error", side="receiver")
        cluster.wait_whole()
        assert again.told("listening")[0]["addr"] != killed.told("listening")[0]["addr"]
        cluster.check_rows()
        cluster.check_complete("abc")
        # Each operator was told once, and once more if something sent to the node was lost.
        for node in survivors:
            told = node.told("error")
            assert {(error["peer"], error["kind"]) for error in told} == {
                ("d", "PeerRestartedError")
            }
            assert sorted(error["side"] for error in told) in (["receiver"], ["receiver", "sender"])
        assert not again.told("error")


@pytest.mark.nightly
@pytest.mark.parametrize("how", BUSY)
def test_a_node_whose_event_loop_is_blocked_keeps_its_peers(how):
    with ExitStack() as stack:
        cluster = Cluster(stack, dict(list(LOOPS.items())[:3]))
        cluster.wait_whole()
        cluster.nodes["b"].keep_busy(how)
        cluster.wait_flow("abc")
        for node in cluster.nodes.values():
            assert not node.told("member", state="dead")
            assert not node.told("peer", state="disconnected")
            assert not node.told("error")
        cluster.check_complete("abc")
