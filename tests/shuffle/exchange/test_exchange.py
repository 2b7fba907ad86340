"""Exchange routing: every row arrives once at the node of its key."""

# ruff: noqa: SIM117 - blocks nest here

from collections import Counter
from contextlib import AsyncExitStack

import anyio
import pyarrow as pa
import pytest
from anyio.lowlevel import checkpoint

from laminar.cluster.memory import InMemoryKv
from laminar.errors import ChannelEndedError, ConfigError, UnsupportedKeyError
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.keyless_partitioners import SinglePartitioner
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.arrow_memory import reachable_bytes
from tests.shuffle.endpoints import BARRIER, NODES, SMALL, Node, by_row, cluster
from tests.wiring import KIB, QUICK, NetworkSpy, eventually, limited, numbered, rows_of


@limited
async def test_every_row_arrives_once_at_the_node_of_its_key():
    sent, received, envelopes = Counter(), {}, Counter()

    async def run(name, node, number):
        exchange = node.exchange()

        async def send():
            for start in range(0, 10_000, 500):
                batch = numbered(10_000 * number + start, 500, 10)
                sent.update(rows_of(batch))
                await exchange.send(batch)
            await exchange.end()

        received[name] = Counter()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            async for peer, message in exchange:
                if isinstance(message, End):
                    envelopes[name, peer] += 1
                else:
                    received[name].update(rows_of(message.batch))
        with pytest.raises(StopAsyncIteration):
            await anext(exchange)

    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, config=SMALL)
        async with anyio.create_task_group() as tasks:
            for number, (name, node) in enumerate(nodes.items()):
                tasks.start_soon(run, name, node, number)
    assert sum(received.values(), Counter()) == sent
    assert set(sent.values()) == {1}
    assert all(len(rows) > 5000 for rows in received.values())
    assert envelopes == {(to, by): 1 for to in NODES for by in NODES}
    # The partitioner agrees on every node.
    partitioner = HashPartitioner(["row"], NODES)
    for index, part in partitioner.split(numbered(0, 30_000)):
        assert received[NODES[index]].keys() == set(rows_of(part))


@limited
async def test_first_calls_may_be_concurrent():
    """Each call finds the channel unopened, and looks up the addresses in the KV."""
    kvs = InMemoryKv.cluster(["a", "b"])
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        ends = {
            name: Node(
                await enter(ShuffleSender(name, kv=kv, config=QUICK)),
                await enter(ShuffleReceiver.bind(name, kv=kv, config=QUICK)),
                None,
            )
            for name, kv in kvs.items()
        }
        a, b = (end.exchange(("a", "b"), inputs=["a"]) for end in ends.values())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(a.send, numbered(0, 100))
            tasks.start_soon(a.watermark, 7)
        await a.end()
        for exchange in (a, b):
            got = [event async for event in exchange]
            assert {type(message) for _, message in got} == {Data, Watermark, End}


@limited
async def test_finished_nodes_can_leave_one_by_one():
    """Each has received every End, so nothing is outstanding to those that left."""
    kvs = InMemoryKv.cluster(NODES)
    here, left = [], []

    async def run(name, number):
        async with (
            ShuffleReceiver.bind(name, kv=kvs[name], config=QUICK) as receiver,
            ShuffleSender(name, kv=kvs[name], config=QUICK) as sender,
        ):
            here.append(name)
            await eventually(lambda: len(here) == len(NODES))
            exchange = Node(sender, receiver, None).exchange()
            await exchange.send(numbered(0, 1000))
            await exchange.end()
            assert len([m async for _, m in exchange if isinstance(m, Data)]) == 3
            await eventually(lambda: len(left) == number)
        left.append(name)

    async with anyio.create_task_group() as tasks:
        for number, name in enumerate(NODES):
            tasks.start_soon(run, name, number)


@limited
async def test_local_rows_never_touch_a_socket():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        node = nodes["a"]
        exchange = node.exchange(("a", "b"), partitioner=by_row(("a", "b")))
        odd = pa.RecordBatch.from_pydict({"row": range(0, 2000, 2)})
        for _ in range(10):
            await exchange.send(odd)  # rows of "a" only
        await node.sender.flush()
        arrived = node.receiver.channel("orders").drain_available()
        assert {(peer, message.channel) for peer, message in arrived} == {("a", "orders")}
        assert [row for _, message in arrived for row in rows_of(message.batch)] == rows_of(
            odd
        ) * 10
        assert node.receiver.statistics().peers == {}
        assert node.sender.statistics().peers.keys() == {"b"}
        assert node.sender.statistics().peers["b"].bytes_sent == 0
        assert node.spy.sent.keys() == {nodes["b"].receiver.local_addr}
        assert sum(node.spy.sent.values()) < 400  # the handshake and the Open


@pytest.mark.parametrize("kind", [pa.binary(), pa.binary_view(), pa.list_view(pa.binary())])
@limited
async def test_local_rows_do_not_pin_their_parent_batch(kind):
    ballast = pa.array([b"x" * 1000] * 4096).cast(pa.binary())
    if kind == pa.list_view(pa.binary()):
        ones = pa.array([1] * 4096, pa.int32())
        ballast = pa.ListViewArray.from_arrays(pa.array(range(4096), pa.int32()), ones, ballast)
    else:
        ballast = ballast.cast(kind)
    batch = pa.record_batch({"row": range(4096), "ballast": ballast})
    before = reachable_bytes()
    async with AsyncExitStack() as stack:
        node = (await cluster(stack, ("a",)))["a"]
        exchange = node.exchange(("a",), partitioner=SinglePartitioner("a"))
        await exchange.send(batch.slice(4000, 5))
        await exchange.send(batch)
        _, small = await anext(exchange)
        _, whole = await anext(exchange)
        assert small.batch.equals(batch.slice(4000, 5))
        assert whole.batch is batch  # not copied needlessly
        sizes = {}
        for buffer in [b for column in small.batch.columns for b in column.buffers() if b]:
            root = buffer
            while root.parent is not None:
                root = root.parent
            sizes[root.address] = root.size
        assert sum(sizes.values()) < 20_000
        assert pa.total_allocated_bytes() - before < 100_000


@limited
async def test_single_node_needs_no_network():
    spy = NetworkSpy()
    async with ShuffleReceiver.bind("a", config=QUICK) as receiver:
        async with ShuffleSender("a", config=QUICK, network=spy) as sender:
            exchange = Node(sender, receiver, spy).exchange(("a",))
            await exchange.send(numbered(0, 100))
            await exchange.barrier(BARRIER)
            await exchange.watermark(5)
            await exchange.end()
            events = [message async for _, message in exchange]
            assert sorted(rows_of(events[0].batch)) == list(range(100))
            assert events[1:] == [
                Barrier(BARRIER, "orders"),
                Watermark(5, "orders"),
                End("orders"),
            ]
    assert spy.sent == {}


@limited
async def test_loopback_is_bounded_and_fair():
    """None of several waiting senders starves."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a",), SMALL)
        exchange = nodes["a"].exchange(("a",))
        done = []

        async def send(number):
            for _ in range(8):
                await exchange.send(numbered(number, 20, KIB))
            done.append(number)

        async with anyio.create_task_group() as tasks:
            for number in range(4):
                tasks.start_soon(send, number)
            for _ in range(20):
                await checkpoint()
            assert done == []  # 640 KiB do not fit 64
            rows = 0
            while rows < 4 * 8 * 20:
                _, message = await anext(exchange)
                rows += message.batch.num_rows
        assert sorted(done) == [0, 1, 2, 3]


@pytest.mark.slow
@limited
async def test_slow_node_does_not_block_the_parts_for_other_nodes():
    got = {name: [] for name in NODES}
    sent = 0

    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, config=SMALL)
        partitioner = by_row(NODES)
        exchanges = {n: node.exchange(partitioner=partitioner) for n, node in nodes.items()}

        async def send():
            nonlocal sent
            for start in range(0, 3000, 30):
                sent += 30
                await exchanges["a"].send(numbered(start, 30, KIB))
            await exchanges["a"].end()

        async def consume(name):
            async for peer, message in exchanges[name]:
                if isinstance(message, Data):
                    got[name] += rows_of(message.batch)
                elif peer == "a":
                    return

        def stuck():
            slow = nodes["a"].sender.statistics().peers.get("c")
            lane = slow and slow.channels.get("orders")
            return lane and lane.window_used_bytes > SMALL.window_bytes - 12 * KIB

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            tasks.start_soon(consume, "a")
            tasks.start_soon(consume, "b")
            await eventually(stuck)
            # The batch that waits for c included: a and b have all their rows of it.
            await eventually(lambda: len(got["a"]) == len(got["b"]) == sent / 3)
            assert sent < 600
            assert got["c"] == []
            tasks.start_soon(consume, "c")
    for index, name in enumerate(NODES):
        assert got[name] == list(range(index, 3000, 3))


@limited
async def test_control_messages_follow_the_rows_on_every_node():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack)
        exchanges = {
            name: node.exchange(partitioner=by_row(NODES), inputs=["a"])
            for name, node in nodes.items()
        }
        exchange = exchanges["a"]
        await exchange.send(numbered(0, 30))
        await exchange.barrier(BARRIER)
        await exchange.send(numbered(30, 30))
        await exchange.watermark(60)
        await exchange.end()
        for index, name in enumerate(NODES):
            events = [m async for _, m in exchanges[name]]
            kinds = [rows_of(e.batch) if isinstance(e, Data) else e for e in events]
            assert kinds == [
                list(range(index, 30, 3)),
                Barrier(BARRIER, "orders"),
                list(range(30 + index, 60, 3)),
                Watermark(60, "orders"),
                End("orders"),
            ]


@limited
async def test_two_exchanges_on_one_node_are_isolated():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        exchanges = {
            (name, node): nodes[node].exchange(("a", "b"), name, inputs=["a"])
            for name in ("orders", "parts")
            for node in nodes
        }
        for name, start in (("orders", 0), ("parts", 100)):
            exchange = exchanges[name, "a"]
            await exchange.send(numbered(start, 100))
            await exchange.end()
        for name, start in (("orders", 0), ("parts", 100)):
            rows = []
            for node in nodes:
                async for _, message in exchanges[name, node]:
                    rows += rows_of(message.batch) if isinstance(message, Data) else []
            assert sorted(rows) == list(range(start, start + 100))


@limited
async def test_a_batch_without_the_key_is_the_callers_error_and_sends_nothing():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        exchange = nodes["a"].exchange(("a", "b"))
        with pytest.raises(UnsupportedKeyError):
            await exchange.send(pa.record_batch({"other": [1]}))
        with pytest.raises(TypeError):
            await exchange.send("no batch")
        await exchange.end()
        assert [m async for _, m in nodes["b"].exchange(inputs=["a"])] == [End("orders")]


@limited
async def test_any_arrow_compatible_data_can_be_exchanged():
    import polars

    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        exchanges = [node.exchange(("a", "b"), inputs=["a"]) for node in nodes.values()]
        exchange = exchanges[0]
        await exchange.send(polars.DataFrame({"row": range(100)}))
        await exchange.send(pa.table({"row": pa.chunked_array([[100, 101], [102]])}))
        await exchange.end()
        rows = []
        for each in exchanges:
            async for _, message in each:
                rows += rows_of(message.batch) if isinstance(message, Data) else []
        assert sorted(rows) == list(range(103))


@limited
async def test_exchange_name_must_be_unique_and_valid():
    async with AsyncExitStack() as stack:
        node = (await cluster(stack, ("a",)))["a"]
        node.exchange(("a",))
        with pytest.raises(ConfigError, match="exchange 'orders' is already open on this node"):
            node.exchange(("a",))
        with pytest.raises(ConfigError, match="a channel's name must have 1 to"):
            node.exchange(("a",), name="")


@limited
async def test_local_rows_after_the_end_are_rejected():
    async with AsyncExitStack() as stack:
        node = (await cluster(stack, ("a",)))["a"]
        exchange = node.exchange(("a",))
        await exchange.send(numbered(0, 2))
        await exchange.end()
        with pytest.raises(ChannelEndedError):
            await exchange.send(numbered(2, 5))
        assert [rows_of(m.batch) async for _, m in exchange if isinstance(m, Data)] == [[0, 1]]
