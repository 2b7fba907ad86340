"""Compression against real processes of the previous release."""

from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from laminar import Data, ShuffleReceiver, ShuffleSender
from laminar.arrow.compression.codec import Level
from laminar.arrow.compression.rule import CompressionRule
from tests.compat.releases import PREVIOUS_RELEASE
from tests.compat.test_data_plane import KEY, with_release_peer
from tests.wiring import QUICK, eventually, limited, numbered

ECHO = """
async def play(sender, receiver):
    async for _, message in receiver:
        if isinstance(message, Data):
            await sender.send_to("new", message)
"""
BATCH = numbered(0, 900)


@pytest.fixture(autouse=True)
def _slow_link(monkeypatch):
    monkeypatch.setattr(CompressionRule, "choose", lambda rule, size, now: Level.ZSTD)


@limited
@pytest.mark.slow
async def test_the_previous_release_is_a_peer_with_every_setting():
    async with with_release_peer(PREVIOUS_RELEASE, ECHO) as (node, address, _):
        for compression in ("auto", "lz4", "zstd"):
            config = replace(QUICK, compression=compression, keys=(KEY,), encryption=False)
            async with ShuffleSender(compression, config=config) as sender:
                sender.register_peer("old", address)
                await sender.send_to("old", Data(BATCH))
                assert await node.receiver.recv() == ("old", Data(BATCH))
                link = sender.statistics().peers["old"]
                assert link.bytes_unencoded == pytest.approx(BATCH.nbytes, rel=0.1)
                assert link.bytes_sent < BATCH.nbytes
        assert node.receiver.drops == {}


@limited
@pytest.mark.slow
async def test_the_previous_release_replaces_a_peer_that_received_compressed_frames():
    config = replace(QUICK, compression="auto", keys=(KEY,), encryption=False)
    async with (
        with_release_peer(PREVIOUS_RELEASE, ECHO) as (node, address, _),
        ShuffleSender("source", config=config) as sender,
        AsyncExitStack() as stack,
    ):
        first = await stack.enter_async_context(ShuffleReceiver.bind("old", config=config))
        sender.register_peer("old", first.local_addr)
        await sender.send_to("old", Data(BATCH))
        await first.recv()
        await eventually(lambda: sender.progress("old", "default") == (1, 1))
        link = sender.statistics().peers["old"]
        assert link.bytes_sent < link.bytes_unencoded / 4
        sender.register_peer("old", address)
        sender.peer_moved("old", address)
        sender.try_send("old", Data(BATCH))  # queued before the next handshake
        assert await node.receiver.recv() == ("old", Data(BATCH))
