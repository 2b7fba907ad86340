"""Nodes that continuously exchange rows while one is killed or blocks its event loop."""

from contextlib import ExitStack

import pytest

from tests.hosts.cluster import Cluster
from tests.hosts.node import BUSY

LOOPS = {"a": "asyncio", "b": "uvloop", "c": "trio", "d": "asyncio"}


@pytest.mark.nightly
def test_a_node_restarted_at_another_address_is_reported_and_receives_rows():
    with ExitStack() as stack:
        cluster = Cluster(stack, LOOPS)
        cluster.wait_healthy()
        *survivors, killed = cluster.nodes.values()
        # A node that starts slowly can be declared dead before it connects. That error precedes
        # its first rows, which have arrived by now.
        for node in survivors:
            node.clear_events("error")
        killed.kill()
        cluster.wait_flow("abc")
        restarted = cluster.start("d")
        for node in survivors:
            node.wait_reported("error", side="receiver")
        cluster.wait_healthy()
        assert restarted.reported("listening")[0]["addr"] != killed.reported("listening")[0]["addr"]
        cluster.check_rows()
        cluster.check_complete("abc")
        # Each operator got one error, and a second one if something sent to the node was lost.
        for node in survivors:
            errors = node.reported("error")
            assert {(error["peer"], error["kind"]) for error in errors} == {
                ("d", "PeerRestartedError")
            }
            assert sorted(error["side"] for error in errors) in (
                ["receiver"],
                ["receiver", "sender"],
            )
        assert not restarted.reported("error")


@pytest.mark.nightly
@pytest.mark.parametrize("how", BUSY)
def test_a_node_whose_event_loop_is_blocked_keeps_its_peers(how):
    with ExitStack() as stack:
        cluster = Cluster(stack, dict(list(LOOPS.items())[:3]))
        cluster.wait_healthy()
        cluster.nodes["b"].keep_busy(how)
        cluster.wait_flow("abc")
        for node in cluster.nodes.values():
            assert not node.reported("member", state="dead")
            assert not node.reported("peer", state="disconnected")
            assert not node.reported("error")
        cluster.check_complete("abc")
