"""The fetcher's share of the network budget."""

import random

import anyio

from laminar.config import ShuffleConfig
from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import simulate
from tests.wiring import numbered


def test_a_read_that_is_abandoned_while_its_holder_is_unreachable_is_freed():
    async def scenario(simulation):
        host = simulation.network.host("a")
        async with (
            ShuffleReceiver("a", network=host) as receiver,
            ShuffleSender("a", network=host) as sender,
            RetainedOutputs(sender, receiver, random.Random(1)) as node,
        ):
            output = await node.write("s", numbered(0, 10), WriteOptions())
            output._location = output._location._replace(node="dead")
            output._holder = Holder("dead", "dead:1")
            node.read(ReadOptions.of(output))
            await anyio.sleep(2 * ShuffleConfig().reconnect_timeout_s)
            assert not node.fetcher.reads
            assert not node.fetcher.holders._running

    simulate(0, scenario)
