"""A receiver with a healthy peer, and malformed frames to send to it."""

from contextlib import asynccontextmanager
from dataclasses import replace

from laminar.model import CheckpointBarrier, CheckpointId
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.frames import HEADER, Kind, encode_frame
from laminar.wire.messages import Data, Watermark
from tests.wiring import KIB, QUICK, TEST_LIMIT_S, numbered

CONFIG = replace(
    QUICK,
    window_bytes=64 * KIB,
    target_frame_bytes=16 * KIB,
    coalesce_bytes=1,
    control_frames_max=100,
    channels_max=3,
    handshake_timeout_s=2 * TEST_LIMIT_S,
    reconnect_timeout_s=0.2,
)


@asynccontextmanager
async def receiver_with_healthy_peer(**settings):
    """A receiver with a well-behaved peer, whose connection must survive the block."""
    config = replace(CONFIG, **settings)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        honest = receiver.channel("honest")
        async with ShuffleSender("a", config=replace(config, reconnect_timeout_s=10)) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Data(numbered(0, 10), "honest"))
            await sender.flush()
            yield receiver
            await sender.send_to("b", Watermark(1, "honest"))
            await sender.flush()
            assert [message for _, message in honest.drain_available()] == [
                Data(numbered(0, 10), "honest"),
                Watermark(1, "honest"),
            ]
            assert sender.statistics().peers["b"].connections == 1


def shorten_handshake_timeout(receiver):
    """For later connections only: a pause of the process must not expire the healthy peer's."""
    receiver.acceptor._config = replace(receiver.acceptor._config, handshake_timeout_s=0.2)


def data_header(length, *, kind=Kind.DATA, channel=0, sequence=1):
    return HEADER.pack(length, kind, 0, channel, sequence)


def barrier(last, **how):
    body = control.encode_barrier(CheckpointBarrier(CheckpointId(1)), last)
    return encode_frame(Kind.BARRIER, body, **how)
