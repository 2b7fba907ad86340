"""The server's memory for a peer that does not take its responses."""

import random

from laminar.config import ShuffleConfig
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.messages import PartRequest, Request, encode_request
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.channel_name import FETCH_CHANNEL
from laminar.wire.frames import Kind, encode_frame
from tests.wiring import Raw, eventually, limited, numbered, opening


@limited
async def test_requests_of_closed_channels_do_not_accumulate():
    async with (
        ShuffleReceiver("a") as receiver,
        ShuffleSender("a", config=ShuffleConfig(window_bytes=1000)) as sender,
        RetainedOutputs(sender, receiver, random.Random(1)) as node,
    ):
        output = await node.write("s", numbered(0, 1000), WriteOptions())
        part = PartRequest(output._location.id, [(0, 1)], 0, 1000, 1 << 20)
        (body,) = encode_request(1, Request([part], 1000), 1000)
        raw = await Raw.connect(receiver.local_addr, channel=FETCH_CHANNEL)
        reset = encode_frame(Kind.RESET, control.encode_reset(FETCH_CHANNEL, ""))
        for _ in range(5):  # each new channel has a new window
            await raw.send(reset, opening(FETCH_CHANNEL), encode_frame(Kind.DATA, body, sequence=1))
            while Kind.STOP not in [frame.kind for frame in await raw.frames()]:
                pass
            await eventually(lambda: receiver.channel(FETCH_CHANNEL).empty)
        assert len(node._server._waiting["evil"]) == 1
