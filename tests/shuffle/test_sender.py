"""The sender over real sockets: delivery, barrier fan-out and argument checks."""

# ruff: noqa: SIM117 - blocks nest here

from contextlib import AsyncExitStack
from dataclasses import replace

import pyarrow as pa
import pytest

from laminar.cluster.memory import InMemoryKv
from laminar.errors import (
    BatchTooLargeError,
    ChannelEndedError,
    ClosedError,
    ConfigError,
    FanOutError,
    PeerUnreachableError,
    UnknownPeerError,
)
from laminar.model import CheckpointBarrier, CheckpointId
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.shuffle.endpoints import BARRIER, SHORT_RECONNECT, SMALL, fill, receive_rows
from tests.wiring import KIB, MIB, QUICK, eventually, free_addr, limited, numbered, rows_of


@limited
async def test_messages_arrive_in_order_and_unchanged():
    batch = numbered(0, 1000).replace_schema_metadata({"of": "the schema"})
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Data(batch))
            await sender.send_to("b", Watermark(-5))
            await sender.send_to("b", Data(batch.slice(10, 20)))
            await sender.send_to("b", Barrier(BARRIER))
            await sender.send_to("b", End())
        assert await receiver.recv() == ("a", Data(batch))
        assert await receiver.recv() == ("a", Watermark(-5))
        assert await receiver.recv() == ("a", Data(batch.slice(10, 20)))
        assert await receiver.recv() == ("a", Barrier(BARRIER))
        assert await receiver.recv() == ("a", End())
        assert receiver.drain_available() == []


@limited
async def test_invalid_message_fails_only_its_call():
    config = replace(
        QUICK, max_frame_bytes=64 * KIB, target_frame_bytes=32 * KIB, coalesce_bytes=16 * KIB
    )
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            with pytest.raises(ConfigError):
                await sender.send_to("b", Watermark(2**64))
            with pytest.raises(ConfigError):
                await sender.send_to("b", Barrier(CheckpointBarrier(CheckpointId(-1))))
            with pytest.raises(BatchTooLargeError):
                await sender.send_to("b", Data(numbered(0, 1, MIB)))
            with pytest.raises(TypeError):
                await sender.send_to("b", Data("no batch"))
            with pytest.raises(ConfigError):
                await sender.send_to("b", Watermark(1, "x" * 129))
            await sender.send_to("b", End())
            for message in (Data(numbered(0, 1)), Watermark(1), End()):
                with pytest.raises(ChannelEndedError):
                    await sender.send_to("b", message)
            await sender.flush()
        assert receiver.drain_available() == [("a", Watermark(1)), ("a", End())]
        assert receiver.statistics().drops == {}


@limited
async def test_addresses_and_ids_are_checked():
    sender = ShuffleSender("a", config=QUICK)
    sender.register_peer("b", "127.0.0.1:1")
    with pytest.raises(ConfigError):
        sender.register_peer("b", "nowhere")
    with pytest.raises(ConfigError):
        sender.register_peer("b b", "127.0.0.1:1")
    with pytest.raises(ClosedError):
        sender.try_send("b", End())
    with pytest.raises(ClosedError):
        await sender.send_to("b", End())


@limited
async def test_barrier_fan_out_follows_the_data_and_aggregates_failures():
    kvs = InMemoryKv.cluster(["a"])
    async with AsyncExitStack() as stack:
        b = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        c = await stack.enter_async_context(ShuffleReceiver.bind("c", config=QUICK))
        sender = await stack.enter_async_context(
            ShuffleSender("a", kv=kvs["a"], config=SHORT_RECONNECT)
        )
        sender.register_peer("b", b.local_addr)
        sender.register_peer("c", c.local_addr)
        sender.register_peer("d", free_addr())
        for name in ("one", "two", "ended"):
            await sender.send_to("b", Data(numbered(0, 3), name))
        await sender.send_to("b", End("ended"))
        await sender.open_channel("b", "three")
        sender.try_send("d", Watermark(1))
        await sender.wait_dead("d")
        with pytest.raises(FanOutError) as caught:
            await sender.fan_out_barrier(["nobody", "d", "b", "c", "b"], BARRIER)
        failures = caught.value.failures
        assert failures.keys() == {"nobody", "d"}
        assert isinstance(failures["nobody"], UnknownPeerError)
        assert isinstance(failures["d"], PeerUnreachableError)
        assert "nobody" in str(caught.value)
        await sender.flush()
        at_b = [message for _, message in b.drain_available()]
        for name in ("one", "two"):
            assert [m for m in at_b if m.channel == name] == [
                Data(numbered(0, 3), name),
                Barrier(BARRIER, name),
            ]
        assert [m for m in at_b if m.channel == "three"] == [Barrier(BARRIER, "three")]
        assert [m for m in at_b if m.channel == "ended"] == [
            Data(numbered(0, 3), "ended"),
            End("ended"),
        ]
        assert c.drain_available() == [("a", Barrier(BARRIER))]


@limited
async def test_barrier_needs_no_credit_and_keeps_its_position():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            sent = fill(sender, "b")
            await sender.fan_out_barrier(["b"], BARRIER)  # does not wait for credit
            await sender.flush()
            assert await receive_rows(receiver, sent) == list(range(sent))
            assert await receiver.recv() == ("a", Barrier(BARRIER))


@limited
async def test_any_arrow_compatible_data_can_be_sent():
    import polars

    frame = polars.DataFrame({"row": [1, 2, 3]})
    table = pa.table(frame)
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Data(frame))
            sender.try_send("b", Data(table))
            await sender.send_to("b", Data(table.to_batches()[0]))
            await sender.flush()
        rows = [rows_of(m.batch) for _, m in receiver.drain_available() if isinstance(m, Data)]
        assert [row for part in rows for row in part] == [1, 2, 3] * 3


@limited
async def test_wrong_message_or_address_type_is_rejected():
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        ShuffleSender("a", config=QUICK) as sender,
    ):
        with pytest.raises(ConfigError, match="addr must be text"):
            sender.register_peer("b", ("127.0.0.1", 4000))
        sender.register_peer("b", receiver.local_addr)
        for wrong in (numbered(0, 1), "text"):
            for _ in range(2):  # without a connection, and with one
                with pytest.raises(TypeError, match=r"wrap a batch as Data\(batch\)"):
                    await sender.send_to("b", wrong)
                with pytest.raises(TypeError, match=r"wrap a batch as Data\(batch\)"):
                    sender.try_send("b", wrong)
                await sender.send_to("b", Watermark(1))
                await sender.flush()


@limited
async def test_channel_limit_counts_only_open_channels():
    config = replace(QUICK, channels_max=4)
    async with (
        ShuffleReceiver.bind("b", config=config) as receiver,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        for stage in range(50):
            channel = f"stage-{stage}"
            await sender.send_to("b", Data(numbered(stage, 1), channel))
            await sender.send_to("b", End(channel))
            assert rows_of((await receiver.recv())[1].batch) == [stage]
            assert await receiver.recv() == ("a", End(channel))
            await eventually(lambda: _nothing_outstanding(sender, "b"))
        assert sender.statistics().peers["b"].connections == 1
        assert len(receiver.statistics().peers["a"].channels) <= 4


def _nothing_outstanding(sender, peer):
    return not sender._links[peer].session.outstanding
