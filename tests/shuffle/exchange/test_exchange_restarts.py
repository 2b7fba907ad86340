"""A restarted node does not wait for input that its earlier incarnation consumed."""

from contextlib import suppress

import anyio
import pytest

from laminar.errors import ChannelClosedError, PeerRestartedError
from laminar.partition.keyless_partitioners import BroadcastPartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import simulate


@pytest.mark.parametrize("reconnects", [False, True])
def test_an_input_that_has_closed_is_reported(reconnects):
    async def run(network, name, incarnation):
        options = {"network": network.host(name), "incarnation": incarnation}
        async with (
            ShuffleReceiver(name, f"{name}:1", **options) as receiver,
            ShuffleSender(name, **options) as sender,
        ):
            sender.register_peer("a", "a:1")
            sender.register_peer("b", "b:1")
            nodes = BroadcastPartitioner(["a", "b"])
            async with Exchange("x", sender=sender, receiver=receiver, partitioner=nodes) as x:
                await x.end()
                with suppress(PeerRestartedError):
                    _ = [event async for event in x]
            if reconnects:
                network.reset_connections("b", "a")
            await anyio.sleep_forever()

    async def scenario(simulation):
        network = simulation.network
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run, network, "a", 1)
            async with ShuffleReceiver("b", "b:1", network=network.host("b"), incarnation=1) as old:
                await old.recv()
            with pytest.raises(ChannelClosedError, match="it has closed the exchange"):
                await run(network, "b", 2)
            tasks.cancel_scope.cancel()

    simulate(0, scenario, limit_s=100)
