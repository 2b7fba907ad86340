"""Exchange nodes that crash and restart are readmitted as inputs, with all they sent.

A node is killed by cancelling it, so it sends no Close.
"""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import anyio
import pyarrow as pa
import pytest
from anyio.lowlevel import checkpoint

from laminar.cluster.memory import InMemoryKv
from laminar.errors import ConfigError, PeerLostError, PeerRestartedError, RemoteError
from laminar.model import CheckpointBarrier, CheckpointId
from laminar.partition.keyless_partitioners import BroadcastPartitioner, CustomPartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.frames import Kind
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.shuffle.endpoints import SHORT_RECONNECT, SMALL, summarize
from tests.wiring import KIB, QUICK, Raw, eventually, limited, numbered

NODES = ("a", "b", "c")
OTHER = pa.record_batch({"another schema": [1]})


@dataclass
class Node:
    """One incarnation of a node."""

    sender: ShuffleSender
    receiver: ShuffleReceiver
    scope: anyio.CancelScope
    dead: anyio.Event

    def exchange(self, partitioner=None, **how):
        return Exchange(
            "orders",
            sender=self.sender,
            receiver=self.receiver,
            partitioner=partitioner or BroadcastPartitioner(NODES),
            **how,
        )

    def holds(self, peer):
        """Unconsumed bytes from ``peer``."""
        channels = self.channels(peer)
        return channels["orders"].window_used_bytes if "orders" in channels else 0

    def channels(self, peer):
        """The channels that ``peer`` has opened."""
        peers = self.receiver.statistics().peers
        return peers[peer].channels if peer in peers else {}

    async def kill(self):
        self.scope.cancel()
        await self.dead.wait()


class Cluster:
    """Nodes that find one another in a KV, each in a task of its own."""

    def __init__(self, tasks, config):
        self.kvs = InMemoryKv.cluster(NODES)
        self.tasks = tasks
        self.config = config

    async def start(self, name, config=None):
        """Start an incarnation of ``name``."""
        return await self.tasks.start(self._run, name, config or self.config)

    async def _run(self, name, config, *, task_status):
        dead = anyio.Event()
        with anyio.CancelScope() as scope:
            kv = self.kvs[name]
            async with (
                ShuffleReceiver.bind(name, kv=kv, config=config) as receiver,
                ShuffleSender(name, kv=kv, config=config) as sender,
            ):
                task_status.started(Node(sender, receiver, scope, dead))
                await anyio.sleep_forever()
        dead.set()


@asynccontextmanager
async def cluster(config=QUICK):
    async with anyio.create_task_group() as tasks:
        yield Cluster(tasks, config)
        tasks.cancel_scope.cancel()


def barrier(number):
    return CheckpointBarrier(CheckpointId(number))


async def follow(exchange, got, *, readmit=True):
    """Record every event; with ``readmit``, readmit node a after each loss."""
    while True:
        try:
            async for event in exchange:
                got.append(summarize(event))
        except RemoteError as error:
            got.append(type(error))
            if readmit:
                exchange.readmit("a")
        else:
            return


async def send_until_error(exchange):
    """Send until it fails, which happens once the next connection is made."""
    while True:
        await exchange.watermark(0)
        await checkpoint()


def of(got, *peers):
    """The errors, and the events of these peers other than watermarks."""
    return [
        event
        for event in got
        if isinstance(event, type) or (event[0] in peers and not isinstance(event[1], Watermark))
    ]


@limited
async def test_restarted_node_is_readmitted():
    """One of three is killed; the others readmit it, and all three end together."""
    async with cluster() as nodes:
        started = [await nodes.start(name) for name in NODES]
        a, b, c = (node.exchange() for node in started)
        got = {exchange: [] for exchange in (b, c)}
        async with anyio.create_task_group() as tasks:
            for exchange, events in got.items():
                tasks.start_soon(follow, exchange, events)
                await exchange.send(numbered(100, 1))
            await a.send(numbered(0, 1))
            await eventually(lambda: all(("a", [0]) in events for events in got.values()))

            await started[0].kill()
            a = (await nodes.start("a")).exchange()
            own = []
            tasks.start_soon(follow, a, own)
            await a.send(numbered(1, 1))
            await a.barrier(barrier(1))
            await a.send(numbered(2, 1))
            for events in got.values():
                await eventually(lambda events=events: ("a", [1]) in events)
                assert of(events, "a") == [("a", [0]), PeerRestartedError, ("a", [1])]
            for exchange in (b, c):
                with pytest.raises(PeerRestartedError):
                    await send_until_error(exchange)
                await exchange.send(numbered(200, 1))
            await b.barrier(barrier(1))
            await eventually(lambda: c.statistics().missing == {"c"})
            assert (None, Barrier(barrier(1), "orders")) not in got[c]
            await c.barrier(barrier(1))
            for exchange in (a, b, c):
                await exchange.end()
        for events in got.values():
            assert of(events, "a", None)[3:] == [
                (None, Barrier(barrier(1), "orders")),
                ("a", [2]),
                ("a", End("orders")),
            ]
        for peer in ("b", "c"):
            assert of(own, peer) == [(peer, [200]), (peer, End("orders"))]


@limited
async def test_restart_is_reported_between_incarnations_even_behind_a_barrier():
    """Nothing of the new incarnation is consumed earlier, so its sender gets backpressure."""
    async with cluster() as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a", "b"])
        got = []
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        b = await Raw.connect(node.receiver.local_addr, "b", channel="orders")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(follow, into, got)
            await a.send(a.data(numbered(0, 1)), a.barrier(barrier(1)), a.data(numbered(1, 1)))
            await eventually(lambda: into.statistics().held_messages == 1)
            again = await Raw.connect(
                node.receiver.local_addr, "a", channel="orders", incarnation=2
            )
            await again.send(again.data(numbered(2, 1)), again.frame(Kind.END))
            await eventually(lambda: into.statistics().returned == {"a"})
            assert node.holds("a") > 0
            await b.send(b.barrier(barrier(1)), b.frame(Kind.END))
        assert of(got, "a", None) == [
            ("a", [0]),
            (None, Barrier(barrier(1), "orders")),
            ("a", [1]),
            PeerRestartedError,
            ("a", [2]),
            ("a", End("orders")),
        ]
        assert into.statistics().drops == {}


@pytest.mark.parametrize("readmitted", ["before it is back", "after"])
@limited
async def test_lost_node_can_be_readmitted_much_later(readmitted):
    """Meanwhile the others continue without it, including checkpoints."""
    async with cluster(SHORT_RECONNECT) as nodes:
        started = [await nodes.start(name) for name in NODES]
        a, b, c = (node.exchange(BroadcastPartitioner(["c"]), inputs=NODES) for node in started)
        got = []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(follow, c, got, readmit=False))
            await a.send(numbered(0, 1))
            await eventually(lambda: ("a", [0]) in got)
            await started[0].kill()
            await eventually(lambda: PeerLostError in got)
            for exchange in (b, c):
                await exchange.barrier(barrier(1))
            await eventually(lambda: (None, Barrier(barrier(1), "orders")) in got)

            if readmitted != "after":
                c.readmit("a")
                for exchange in (b, c):
                    await exchange.barrier(barrier(2))
                await eventually(lambda: c.statistics().missing == {"a"})
            a = (await nodes.start("a")).exchange(BroadcastPartitioner(["c"]))
            await a.send(numbered(1, 1))
            await a.barrier(barrier(2))
            if readmitted == "after":
                await eventually(lambda: c.statistics().returned == {"a"})
                c.readmit("a")
                for exchange in (b, c):
                    await exchange.barrier(barrier(2))
            await eventually(lambda: (None, Barrier(barrier(2), "orders")) in got)
            for exchange in (a, b, c):
                await exchange.end()
        assert of(got, "a", None) == [
            ("a", [0]),
            PeerLostError,
            (None, Barrier(barrier(1), "orders")),
            ("a", [1]),
            (None, Barrier(barrier(2), "orders")),
            ("a", End("orders")),
        ]


@limited
async def test_data_awaiting_readmission_is_bounded_by_the_window():
    async with cluster(SMALL) as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a"])
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        a.stream.close()
        sender = (await nodes.start("a")).sender
        rows = numbered(0, 1000, KIB)
        sent, got = [], []

        async def send():
            await sender.send_to("c", Data(rows, "orders"))
            await sender.send_to("c", End("orders"))
            sent.append(True)

        await sender.open_channel("c", "orders")
        with pytest.raises(PeerRestartedError):
            await anext(into)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            with anyio.move_on_after(0.1):  # an exchange without inputs emits nothing
                async for event in into:
                    got.append(event)
            await eventually(lambda: node.holds("a") > 32 * KIB)
            await anyio.wait_all_tasks_blocked()
            assert (sent, got) == ([], [])
            into.readmit("a")
            async for event in into:
                got += summarize(event)[1] if isinstance(event[1], Data) else []
        assert got == list(range(1000))


@limited
async def test_dismissed_input_is_not_awaited_and_its_sender_is_not_blocked():
    async with cluster(SMALL) as nodes:
        started = [await nodes.start(name) for name in NODES]
        a, b, c = (node.exchange(BroadcastPartitioner(["c"]), inputs=NODES) for node in started)
        got = []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(follow, c, got)
            await a.barrier(barrier(1))
            await b.barrier(barrier(1))
            async with anyio.create_task_group() as sending:
                sending.start_soon(a.send, numbered(0, 1000, KIB))
                await eventually(lambda: c.statistics().held_bytes > 32 * KIB)
                c.dismiss("a")
            await c.barrier(barrier(1))
            await eventually(lambda: (None, Barrier(barrier(1), "orders")) in got)
            for exchange in (b, c):
                await exchange.end()
        assert of(got, "a", None) == [(None, Barrier(barrier(1), "orders"))]
        assert c.statistics().drops["departed"] > 8


@limited
async def test_refused_batch_with_a_new_schema_is_fully_consumed():
    """Such a frame is opened twice; a remainder would be mistaken for the next frame."""
    async with cluster() as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a", "b"])
        into.dismiss("a")
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        b = await Raw.connect(node.receiver.local_addr, "b", channel="orders")
        got = []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(follow, into, got)
            await a.send(a.data(numbered(0, 1)), a.data(OTHER), a.data(OTHER))
            await eventually(lambda: into.statistics().drops == {"departed": 3})
            await b.send(b.frame(Kind.END))
        assert got == [("b", End("orders"))]
        assert node.holds("a") == 0


@limited
async def test_dismissal_between_a_new_schema_and_its_batch_frees_the_window():
    async with cluster() as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a", "b"])
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        b = await Raw.connect(node.receiver.local_addr, "b", channel="orders")
        await a.send(a.data(numbered(0, 1)), a.data(OTHER), a.data(OTHER))
        await eventually(lambda: node.channels("a")["orders"].frames == 3)
        assert summarize(await anext(into)) == ("a", [0])
        assert (await anext(into))[0] == "a"
        into.dismiss("a")
        await b.send(b.frame(Kind.END))
        assert [summarize(event) async for event in into] == [("b", End("orders"))]
        assert node.holds("a") == 0


@limited
async def test_peer_restart_is_reported_and_drops_no_rows():
    """The peer had consumed everything; its derived state is lost, so the operator must know."""
    async with cluster() as nodes:
        started = [await nodes.start(name) for name in ("a", "b")]
        a, b = (node.exchange(BroadcastPartitioner(["a", "b"])) for node in started)
        for exchange in (a, b):
            await exchange.send(numbered(0, 1))
        for exchange in (a, b):
            assert {summarize(await anext(exchange))[0] for _ in range(2)} == {"a", "b"}
        link = started[1].sender._links["a"]
        await eventually(lambda: not link.session.outstanding)
        await started[0].kill()
        await eventually(lambda: not link.alive)
        await b.send(numbered(1, 1))
        a = (await nodes.start("a")).exchange(BroadcastPartitioner(["a", "b"]))
        assert summarize(await anext(a)) == ("b", [1])
        await a.send(numbered(2, 1))
        assert summarize(await anext(b)) == ("b", [1])
        with pytest.raises(PeerRestartedError):
            await anext(b)


@limited
async def test_channel_is_reopened_to_a_new_incarnation_without_rows():
    """Otherwise it could not detect the loss of this node, and would wait for ever."""
    async with cluster() as nodes:
        started = [await nodes.start(name) for name in ("a", "b")]
        into_b = CustomPartitioner(lambda batch: [1] * batch.num_rows, ("a", "b"))
        b = started[1].exchange(into_b)
        await b.send(numbered(0, 1))
        await eventually(lambda: "orders" in started[0].channels("b"))
        await started[0].kill()
        a = await nodes.start("a")
        await eventually(lambda: "orders" in a.channels("b"))


@limited
async def test_loss_of_a_session_without_channels_is_not_reported():
    """A sender opens such a session to discover that this node has restarted."""
    async with cluster() as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a"])
        await Raw.connect(node.receiver.local_addr, "a", channel=None)
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders", incarnation=2)
        await a.send(a.data(numbered(0, 1)), a.frame(Kind.END))
        assert [summarize(event) async for event in into] == [("a", [0]), ("a", End("orders"))]


@limited
async def test_channel_is_reopened_to_a_readmitted_node():
    async with cluster() as nodes:
        b = (await nodes.start("b")).exchange(BroadcastPartitioner(["a", "b"]), inputs=["a", "b"])
        b.dismiss("a")
        a = await nodes.start("a")
        b.readmit("a")
        await a.exchange(BroadcastPartitioner(["b"]), inputs=[]).watermark(3)
        await b.watermark(4)
        assert await anext(b) == (None, Watermark(3, "orders"))
        await eventually(lambda: "orders" in a.channels("b"))


@limited
async def test_earlier_incarnation_is_not_mistaken_for_the_readmitted_one():
    """Neither its rows nor its loss, which the connection, peers and the timeout all report."""
    async with cluster(SHORT_RECONNECT) as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a"])
        a = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        await a.send(a.data(numbered(0, 1)))
        await eventually(lambda: node.holds("a"))
        into.dismiss("a")
        into.readmit("a", 2)
        node.receiver.peer_died("a", 1)
        await node.receiver.wait_dead("a")
        node.receiver.peer_died("a", 1)
        again = await Raw.connect(node.receiver.local_addr, "a", channel="orders", incarnation=2)
        await again.send(again.data(numbered(1, 1)), again.frame(Kind.END))
        assert [summarize(event) async for event in into] == [("a", [1]), ("a", End("orders"))]


@limited
async def test_messages_of_an_earlier_incarnation_are_dropped():
    async with cluster() as nodes:
        node = await nodes.start("c")
        into = node.exchange(BroadcastPartitioner(["c"]), inputs=["a"])
        opened = await Raw.connect(node.receiver.local_addr, "a", channel="orders")
        into.dismiss("a")
        into.readmit("a", 3)
        await opened.send(opened.data(numbered(0, 1)))
        late = await Raw.connect(node.receiver.local_addr, "a", channel="orders", incarnation=2)
        await late.send(late.data(numbered(1, 1)))
        again = await Raw.connect(node.receiver.local_addr, "a", channel="orders", incarnation=3)
        await again.send(again.data(numbered(2, 1)), again.frame(Kind.END))
        assert [summarize(event) async for event in into] == [("a", [2]), ("a", End("orders"))]


@limited
async def test_rows_sent_after_readmission_reach_only_the_new_incarnation():
    """The connection to the earlier incarnation still appears to work."""
    async with cluster() as nodes:
        first, node = await nodes.start("a"), await nodes.start("b")
        b = node.exchange(BroadcastPartitioner(["a"]), inputs=[])
        await b.send(numbered(0, 1))
        await eventually(lambda: first.holds("b"))
        second = await nodes.start("a")
        a = second.exchange(BroadcastPartitioner(["a"]), inputs=["b"])
        b.dismiss("a")
        b.readmit("a", second.receiver._incarnation)
        for row in (1, 2):
            await b.send(numbered(row, 1))
            assert summarize(await anext(a)) == ("b", [row])


@limited
async def test_blocked_send_resumes_when_its_peer_is_replaced():
    async with cluster(SMALL) as nodes:
        node = await nodes.start("b")
        await nodes.start("a")
        b = node.exchange(BroadcastPartitioner(["a"]), inputs=[])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(b.send, numbered(0, 1000, KIB))
            await eventually(lambda: node.sender.progress("a", "orders")[0] > 4)
            b.dismiss("a")
            b.readmit("a")


@limited
async def test_local_node_and_non_inputs_cannot_be_readmitted_or_dismissed():
    async with cluster() as nodes:
        b = (await nodes.start("b")).exchange(BroadcastPartitioner(["a", "b"]))
        for action in (b.readmit, b.dismiss):
            with pytest.raises(ConfigError, match="b is the local node"):
                action("b")
            with pytest.raises(ConfigError, match="c is not among the inputs of 'orders'"):
                action("c")
