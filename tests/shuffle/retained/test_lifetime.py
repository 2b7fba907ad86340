"""Owners, the list of a node's outputs, and the timeout of a blocking read."""

import pickle
import random
import signal
import subprocess
import sys
import threading
import time
from itertools import count
from unittest.mock import patch

import anyio
import duckdb
import pytest

import laminar
from laminar.config import ShuffleConfig
from laminar.model import PROCESS_MODULUS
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


@pytest.mark.slow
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


@pytest.mark.slow
def test_the_outputs_of_a_killed_owner_are_freed_after_the_grace_with_a_warning(caplog):
    gossip = laminar.GossipConfig(interval_s=0.1)
    shuffle = ShuffleConfig(reconnect_timeout_s=1000, owner_grace_s=0.5)
    with laminar.connect(laminar.NodeConfig("a", gossip=gossip, shuffle=shuffle)) as node:
        command = [sys.executable, "-c", DRIVER, node.local_addr]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as driver:
            node.ready(2)
            assert node.write_shuffle("s", table(9), owner="driver", memory_limit=0).rows == 9
            driver.kill()
        wait_for(lambda: node.statistics().retained.outputs == 0)
        assert node.statistics().retained.spilled_bytes == 0
    [warning] = [record for record in caplog.records if "freeing" in record.message]
    assert warning.levelname == "WARNING"
    assert "driver has been absent for owner_grace_s (0.5 s)" in warning.message


@pytest.mark.parametrize(
    ("settings", "grace_s"),
    [({}, 300), ({"reconnect_timeout_s": 400}, 800), ({"owner_grace_s": 2}, 2)],
)
def test_the_default_grace_is_five_minutes_and_outlasts_an_outage(settings, grace_s):
    config = pickle.loads(pickle.dumps(ShuffleConfig(**settings)))
    assert config.effective_owner_grace_s == grace_s


GRACE_S = 300


class OwnerHistory:
    """The events in the life of an owner, and the outputs that its holder must have after each."""

    EVENTS = ("write", "write", "die", "outage", "renew", "leave", "restart", "wait")

    def __init__(self, node, rng):
        self.node, self.rng = node, rng
        self.expected, self.incarnation = [], time.time_ns()
        self.report("alive")

    def report(self, state):
        self.state = state
        gone, has_left = state != "alive", state == "left"
        self.node.member_changed("driver", self.incarnation, gone=gone, has_left=has_left)

    async def write(self):
        self.expected.append(await self.node.write("s", table(1), WriteOptions(owner="driver")))

    async def die(self):
        self.report("dead")

    async def outage(self):
        if self.state == "alive":
            self.report("dead")
            await anyio.sleep(GRACE_S - 1)
        self.report("alive")

    async def renew(self):
        self.incarnation += PROCESS_MODULUS * self.rng.randint(1, 1000)
        self.report("alive")

    async def leave(self):
        self.report("left")
        self.expected = []

    async def restart(self):
        # The tasks of the new process, and the end of the old one, may be known first.
        started, self.expected = time.time_ns() + 10**11, []
        with patch.object(time, "time_ns", count(started).__next__):
            for _ in range(self.rng.randrange(3)):
                await self.write()
        if self.state == "alive" and self.rng.random() < 0.5:
            self.report(self.rng.choice(["dead", "left"]))
            await anyio.sleep(0.5)
        self.incarnation = started
        self.report("alive")

    async def wait(self):
        await anyio.sleep(GRACE_S + 15)
        if self.state != "alive":
            self.expected = []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_an_output_lives_as_long_as_its_owner_in_any_order_of_events(seed, monkeypatch):
    rng = random.Random(seed)

    async def scenario(simulation):
        host = simulation.network.host("a")
        config = ShuffleConfig(keepalive_interval_s=100, keepalive_timeout_s=400)  # few ticks
        async with (
            ShuffleReceiver("a", network=host, config=config) as receiver,
            ShuffleSender("a", network=host, config=config) as sender,
            RetainedOutputs(sender, receiver, rng) as node,
        ):
            history = OwnerHistory(node, rng)
            for _ in range(25):
                # The clock hardly advances, so a renewal passes the time at which outputs began.
                latest_ns = history.incarnation + 1000
                monkeypatch.setattr(time, "time_ns", count(latest_ns).__next__)
                event = "restart" if history.state == "left" else rng.choice(history.EVENTS)
                await getattr(history, event)()
                await anyio.sleep(1.1)
                assert await node.outputs(None) == history.expected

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
        with pytest.raises(laminar.ConfigError, match="owner must be text"):
            a.write_shuffle("s", table(1), owner=b)


def test_a_read_of_a_silent_holder_times_out_and_never_ends_short(monkeypatch):
    with members("ab") as (a, b):
        output = a.write_shuffle("s", table(50))
        assert b.read_shuffle(output, timeout_s=60).read_all() == table(50)
        monkeypatch.setattr(BlockServer, "_respond", lambda *_: anyio.sleep_forever())
        reader = b.read_shuffle(output, timeout_s=0.05)
        for _ in range(2):
            with pytest.raises(TimeoutError, match="of 's' on a") as caught:
                reader.read_all()
            assert "write" not in str(caught.value)  # the holder may still have the rows
        with pytest.raises(TimeoutError), b.read_shuffle(output, timeout_s=0.05) as rows:
            duckdb.from_arrow(rows).fetchall()
        with pytest.raises(laminar.ConfigError, match="timeout_s"):
            b.read_shuffle(output, timeout_s=float("nan"))


def test_a_read_times_out_under_frequent_signals(monkeypatch):
    """As a sampling profiler sends them. Each restarts the timeout of a blocking socket."""
    ended, main = threading.Event(), threading.get_ident()

    def interrupt():
        while not ended.wait(0.001):
            signal.pthread_kill(main, signal.SIGUSR1)

    with members("ab") as (a, b):
        output = a.write_shuffle("s", table(50))
        assert b.read_shuffle(output).read_all() == table(50)
        monkeypatch.setattr(BlockServer, "_respond", lambda *_: anyio.sleep_forever())
        previous = signal.signal(signal.SIGUSR1, lambda *_: None)
        (profiler := threading.Thread(target=interrupt)).start()
        try:
            with pytest.raises(TimeoutError):
                b.read_shuffle(output, timeout_s=0.1).read_all()
        finally:
            ended.set()
            profiler.join()
            signal.signal(signal.SIGUSR1, previous)
