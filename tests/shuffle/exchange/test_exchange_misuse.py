"""A mistake in using an exchange gives an error or a log line, never a wrong result or silence."""

from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pyarrow as pa
import pytest

from laminar import (
    Barrier,
    ChannelClosedError,
    Data,
    End,
    HashPartitioner,
    PartitionerMismatchError,
    ShuffleSender,
    SinglePartitioner,
)
from tests.shuffle.endpoints import BARRIER, SMALL, cluster
from tests.wiring import eventually, limited, numbered

AB = ("a", "b")
SHORT_STALL_WARNING = replace(SMALL, stall_warning_s=0.01)


async def drain(exchange):
    return [message async for _, message in exchange]


@limited
async def test_a_mismatch_fails_both_nodes_when_the_channel_opens():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, AB)).values()
        async with (
            a.exchange(AB) as at_a,
            b.exchange(partitioner=HashPartitioner(["row"], AB, 16)) as at_b,
        ):
            with pytest.raises(PartitionerMismatchError, match="vnodes: 256 on a, 16 on b"):
                await drain(at_a)
            with pytest.raises(PartitionerMismatchError):
                await at_a.end()
            with pytest.raises((PartitionerMismatchError, ChannelClosedError), match="vnodes"):
                await drain(at_b)


@limited
async def test_a_receiver_compares_the_key_types_of_senders_that_have_left():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, (*AB, "c", "d"))
        for name, key in (("c", 1), ("d", 1.0)):
            async with ShuffleSender(name) as sender:
                for peer in AB:
                    sender.register_peer(peer, nodes[peer].receiver.local_addr)
                exchange = nodes[name].exchange(AB, inputs=["c", "d"], sender=sender)
                await exchange.send(pa.table({"row": [key]}))
                await exchange.end()
        for peer in AB:
            with pytest.raises(PartitionerMismatchError, match="key 1: integer on c, float on d"):
                await drain(nodes[peer].exchange(AB, inputs=["c", "d"]))


@limited
async def test_a_failure_reaches_a_node_that_opens_the_exchange_later():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, AB)).values()
        async with a.exchange(AB) as exchange:
            exchange.fail(OSError("no such input"))
        await a.sender.send_to("b", End("after"))
        await b.receiver.channel("after").recv()
        with pytest.raises(ChannelClosedError, match=r"peer a .* OSError: no such input"):
            await drain(b.exchange(AB, inputs=["a"]))


@limited
async def test_an_empty_stream_delivers_its_schema_once_to_every_node():
    empty = numbered(0, 0)
    async with AsyncExitStack() as stack:
        both = [node.exchange(AB, inputs=["a"]) for node in (await cluster(stack, AB)).values()]
        await both[0].send(pa.RecordBatchReader.from_batches(empty.schema, []))
        await both[0].send(empty)
        await both[0].end()
        for exchange in both:
            assert await drain(exchange) == [Data(empty, "orders"), End("orders")]


@pytest.mark.parametrize("to", AB)
@limited
async def test_a_stalled_send_is_logged_and_continues(to, caplog):
    async def send(exchange):
        for start in range(0, 40_000, 1000):
            await exchange.send(numbered(start, 1000))
        await exchange.end()

    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        nodes = await cluster(stack, AB, SHORT_STALL_WARNING)
        at = {n: nodes[n].exchange(partitioner=SinglePartitioner(to), inputs=["a"]) for n in AB}
        tasks.start_soon(send, at["a"])
        await eventually(lambda: f"'orders' has waited 0.01 s for credit from {to}" in caplog.text)
        assert "Sending everything before receiving deadlocks" in caplog.text
        assert sum(data.batch.num_rows for data in (await drain(at[to]))[:-1]) == 40_000


@limited
async def test_a_stalled_alignment_names_the_missing_input(caplog):
    async def late(exchange):
        await eventually(lambda: "for barrier 7 from b" in caplog.text)
        await exchange.barrier(BARRIER)

    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        a, b = (
            node.exchange(AB) for node in (await cluster(stack, AB, SHORT_STALL_WARNING)).values()
        )
        await a.barrier(BARRIER)
        tasks.start_soon(late, b)
        assert await anext(a) == (None, Barrier(BARRIER, "orders"))
    assert caplog.text.count("for barrier") == 1
