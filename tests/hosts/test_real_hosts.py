"""Nodes on separate hosts under network partitions and restarts."""

import base64
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.hosts.cluster import PORT, ROUNDS_TO_DEATH, Cluster
from tests.hosts.lan import Lan, missing
from tests.hosts.node import SHUFFLE
from tests.hosts.processes import SOURCES

pytestmark = [missing, pytest.mark.nightly]

LOOPS = {"a": "asyncio", "b": "uvloop", "c": "trio"}


@pytest.fixture
def lan():
    with Lan(*LOOPS) as lan:
        yield lan


@pytest.fixture
def cluster(lan):
    with ExitStack() as stack:
        cluster = Cluster(stack, LOOPS, lan)
        cluster.wait_healthy()
        yield cluster


def run_doctor(lan, host, seed):
    """The output of a failing ``laminar doctor`` on ``host``."""
    laminar = (sys.executable, "-m", "laminar.cli", "doctor", "--timeout=1.5", "--expect=3")
    key = base64.b64encode(SHUFFLE.keys[0]).decode()
    done = subprocess.run(
        [*lan.inside(host), *laminar, f"--seed={lan.ip(seed)}:{PORT}"],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "PYTHONPATH": SOURCES, "LAMINAR_SHUFFLE_KEYS": key},
    )
    assert done.returncode == 1, done.stderr
    return done.stdout


def test_a_partitioned_host_is_dead_until_the_partition_heals(cluster, lan):
    lan.unplug("b")
    for node in cluster.others("b"):
        node.wait_reported("member", node="b", state="suspect")
        node.wait_members(a="alive", b="dead", c="alive")
    for name in "ac":
        cluster.nodes["b"].wait_reported("member", node=name, state="suspect")
        cluster.nodes[name].wait_reported("peer", peer="b", state="disconnected")
    cluster.nodes["b"].wait_members(a="dead", b="alive", c="dead")
    assert "a, c see a, c alive; b (since 20" in run_doctor(lan, "c", "a")
    assert "b sees b alive; a (since 20" in run_doctor(lan, "b", "b")
    cluster.wait_flow("ac")
    cluster.wait_rounds(2 * ROUNDS_TO_DEATH)  # no earlier datagram is still in flight
    lan.plug("b")
    cluster.wait_healthy()
    assert not any(node.reported("error") for node in cluster.nodes.values())
    cluster.check_complete("abc")


def test_a_one_way_partition_causes_no_false_death(cluster, lan):
    lan.block("a", "b")
    cluster.nodes["a"].wait_reported("peer", peer="b", state="disconnected")
    cluster.wait_rounds(ROUNDS_TO_DEATH)
    assert not any(node.reported("member", state="dead") for node in cluster.nodes.values())
    cluster.nodes["c"].wait_members(a="alive", b="alive")
    cluster.wait_flow("bc")
    lan.unblock("a", "b")
    cluster.wait_healthy()
    cluster.check_complete("abc")


def test_a_host_whose_outbound_traffic_is_dropped_is_declared_dead(cluster, lan):
    for name in "ac":
        lan.block("b", name)
    for node in cluster.others("b"):
        node.wait_members(a="alive", b="dead", c="alive")
    for name in "ac":
        lan.unblock("b", name)
    cluster.wait_healthy()
    cluster.check_complete("abc")


def test_senders_follow_a_node_that_restarts_on_another_address(cluster, lan):
    before = lan.ip("b")
    lan.unplug("b")  # so that no peer sees its connections close
    cluster.nodes["b"].kill()
    lan.renumber("b")
    lan.plug("b")
    assert lan.ip("b") != before
    cluster.start("b")
    for node in cluster.others("b"):
        node.wait_reported("error", side="receiver", peer="b", kind="PeerRestartedError")
    cluster.wait_healthy()
    cluster.check_rows()
    cluster.check_complete("ac")


def test_a_restarted_seed_is_rediscovered_by_its_peers(cluster, lan):
    cluster.nodes["a"].kill()
    cluster.start("a")
    cluster.wait_healthy()
    cluster.check_rows()
    cluster.check_complete("bc")


def test_a_seed_that_restarts_elsewhere_under_its_name_is_found_again(lan):
    """Like a pod of a StatefulSet; its peers know it only by name."""
    with ExitStack() as stack:
        cluster = Cluster(stack, LOOPS, lan, named=True)
        cluster.wait_healthy()
        before = lan.ip("a")
        lan.unplug("a")
        cluster.nodes["a"].kill()
        for node in cluster.others("a"):
            node.wait_members(a="dead", b="alive", c="alive")
        lan.renumber("a")
        lan.plug("a")
        assert lan.ip("a") != before
        cluster.start("a")
        cluster.wait_healthy()
        cluster.check_rows()
        cluster.check_complete("bc")


def test_a_node_that_leaves_is_not_suspected(cluster, lan):
    def suspected():
        return [node.reported("member", node="b", state="suspect") for node in cluster.others("b")]

    before = suspected()  # a busy machine makes nodes wait for each other
    assert cluster.nodes["b"].leave() == 0
    for node in cluster.others("b"):
        node.wait_members(b="left")
    assert suspected() == before
    cluster.wait_flow("ac")
