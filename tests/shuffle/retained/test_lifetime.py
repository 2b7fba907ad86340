"""Owners, the list of a node's outputs, and the timeout of a blocking read."""

import pickle
import random
import subprocess
import sys
import time
from functools import partial
from itertools import count

import anyio
import duckdb
import pytest

import laminar
from laminar.config import ShuffleConfig
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.server import BlockServer
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import simulate
from tests.hosting.running_clusters import wait_for
from tests.shuffle.retained.nodes import member, members, table

DRIVER = """
import sys, laminar
with laminar.connect(laminar.NodeConfig("driver", seeds=(sys.argv[1],))):
    sys.stdin.read()
"""


def test_the_outputs_of_an_owner_that_leaves_are_freed_with_their_copies():
    with members("ab", reconnect_timeout_s=1000) as (a, b):
        kept = [a.write_shuffle("s", table(9), owner=owner) for owner in (None, "a", "b")]
        with member("driver", a.local_addr):
            a.ready(3), b.ready(3)
            owned = pickle.loads(pickle.dumps(a.write_shuffle("s", table(9), owner="driver")))
            derived = [b.copy_output(owned), b.merge_outputs([owned])]
            adopted = b.copy_output(owned, owner="b")
            assert [output.owner for output in derived] == ["driver"] * 2
            assert b.list_outputs() == [*derived, adopted]
        wait_for(lambda: a.list_outputs() == kept and b.list_outputs() == [adopted])
        with pytest.raises(laminar.OutputLostError, match="owned by driver"):
            b.read_shuffle(owned).read_all()


def test_the_outputs_of_a_killed_owner_are_freed():
    gossip, shuffle = laminar.GossipConfig(interval_s=0.1), ShuffleConfig(reconnect_timeout_s=1000)
    with laminar.connect(laminar.NodeConfig("a", gossip=gossip, shuffle=shuffle)) as node:
        command = [sys.executable, "-c", DRIVER, node.local_addr]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as driver:
            node.ready(2)
            assert node.write_shuffle("s", table(9), owner="driver", memory_limit=0).rows == 9
            driver.kill()
        wait_for(lambda: node.statistics().retained.outputs == 0)
        assert node.statistics().retained.spilled_bytes == 0


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.slow
def test_an_output_lives_as_long_as_its_owner_in_any_order_of_events(seed, monkeypatch):
    monkeypatch.setattr(time, "time_ns", count(time.time_ns()).__next__)
    rng, grace_s = random.Random(seed), ShuffleConfig().reconnect_timeout_s

    async def scenario(simulation):
        host = simulation.network.host("a")
        async with (
            ShuffleReceiver("a", network=host) as receiver,
            ShuffleSender("a", network=host) as sender,
            RetainedOutputs(sender, receiver, rng) as node,
        ):
            write = partial(node.write, "s", table(1), WriteOptions(owner="driver"))
            expected, incarnation, is_member = [], 1, False
            for event in rng.choices(["write", "alive", "gone", "restart", "wait"], k=25):
                early = []
                if event == "restart":  # its tasks, and the end of the old process, may come first
                    ended, incarnation = incarnation, time.time_ns()
                    early = [await write() for _ in range(rng.randrange(3))]
                    if rng.random() < 0.5:
                        node.member_changed("driver", ended, gone=True)
                        await anyio.sleep(0.5)
                ends = event in ("gone", "restart") if is_member else event == "wait"
                if event == "write":
                    expected.append(await write())
                elif event != "wait":
                    is_member = event != "gone"
                    node.member_changed("driver", incarnation, gone=not is_member)
                await anyio.sleep(1.3 * grace_s if event == "wait" else 1.1)
                expected = early if ends else expected + early
                assert await node.outputs(None) == expected

    simulate(seed, scenario)


def test_a_node_lists_handles_that_can_be_read():
    with members("ab") as (a, b):

        def rows():
            yield table(50)
            assert a.list_outputs("t") == []  # it is not complete

        outputs = [a.write_shuffle(name, rows(), by="id") for name in "sst"]
        assert (a.list_outputs(), a.list_outputs("s"), b.list_outputs()) == (
            outputs,
            outputs[:2],
            [],
        )
        [listed] = a.list_outputs("t")
        assert listed.partition_bytes == outputs[2].partition_bytes
        assert b.read_shuffle(listed).read_all().sort_by("id") == table(50)
        with pytest.raises(laminar.ConfigError, match="owner must be the id of a node"):
            a.write_shuffle("s", table(1), owner=b)


def test_a_read_of_a_silent_holder_times_out_and_never_ends_short(monkeypatch):
    with members("ab") as (a, b):
        output = a.write_shuffle("s", table(50))
        assert b.read_shuffle(output, timeout_s=60).read_all() == table(50)
        monkeypatch.setattr(BlockServer, "_respond", lambda *_: anyio.sleep_forever())
        reader = b.read_shuffle(output, timeout_s=0.05)
        for _ in range(2):
            with pytest.raises(TimeoutError, match="of 's' on a"):
                reader.read_all()
        with pytest.raises(TimeoutError), b.read_shuffle(output, timeout_s=0.05) as rows:
            duckdb.from_arrow(rows).fetchall()
        with pytest.raises(laminar.ConfigError, match="timeout_s"):
            b.read_shuffle(output, timeout_s=float("nan"))
