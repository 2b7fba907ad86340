"""Accepting connections: failures, handshake timeouts and limits."""

from dataclasses import replace

from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.frames import Kind, encode_frame, encode_preface
from laminar.wire.messages import Close, End, Watermark
from tests.wiring import QUICK, NetworkSpy, Raw, eventually, hello, limited


@limited
async def test_accepting_survives_failures():
    spy = NetworkSpy()
    spy.accepts_to_fail = 3
    async with ShuffleReceiver.bind("b", config=QUICK, network=spy) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
        assert receiver.statistics().accept_failures == 3
        assert (await receiver.recv())[1] == Watermark(1)


@limited
async def test_silent_client_is_dropped_and_blocks_no_other():
    config = replace(QUICK, handshake_timeout_s=0.1)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        silent = await Raw.dial(receiver.local_addr)
        half = await Raw.dial(receiver.local_addr)
        await half.send(encode_preface(), hello()[:10])
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
            await silent.wait_closed()
            await half.wait_closed()
            await sender.send_to("b", Watermark(2))
            await sender.flush()
        assert receiver.statistics().drops == {"timeout": 2}


@limited
async def test_concurrent_handshakes_are_limited():
    config = replace(QUICK, handshakes_max=3, handshake_timeout_s=0.2)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        silent = [await Raw.dial(receiver.local_addr) for _ in range(5)]
        await eventually(lambda: receiver.statistics().drops.get("handshakes") == 2)
        for client in silent:
            await client.wait_closed()
        assert receiver.statistics().drops == {"handshakes": 2, "timeout": 3}
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", End())


@limited
async def test_more_peers_than_allowed_are_refused_until_one_leaves():
    config = replace(QUICK, peers_max=1)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        first = await Raw.connect(receiver.local_addr, "first")
        second = await Raw.dial(receiver.local_addr)
        await second.introduce("second")
        await second.wait_closed()
        assert receiver.statistics().drops == {"peers": 1}
        await first.send(encode_frame(Kind.CLOSE, b"\x81\xa6reason\xa0"))
        await first.wait_closed()
        assert (await receiver.recv())[1] == Close("")
        third = await Raw.connect(receiver.local_addr, "third")
        third.stream.close()
