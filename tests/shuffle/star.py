"""One node with many peers, on a simulated network."""

import random
from contextlib import AsyncExitStack
from functools import partial, wraps
from inspect import Signature, signature

import anyio

from laminar import ShuffleConfig, ShuffleReceiver, ShuffleSender
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.wiring import KIB, MIB

BUDGET = 12 * MIB
CONFIG = ShuffleConfig(network_memory_bytes=BUDGET, target_frame_bytes=256 * KIB)
FAULTS = Faults(buffer_bytes=64 * KIB, segment_bytes=64 * KIB)


class World:
    """The node ``hub`` and its peers."""

    def __init__(self, network, stack, tasks):
        self.network, self.stack, self.tasks = network, stack, tasks
        self.senders, self.receivers = {}, {}

    async def start(self, count, config=CONFIG):
        peers = [f"p{number}" for number in range(count)]
        for name in ("hub", *peers):
            how = {"config": config, "network": self.network.host(name)}
            enter = self.stack.enter_async_context
            self.receivers[name] = await enter(ShuffleReceiver(name, f"{name}:1", **how))
            self.senders[name] = await enter(ShuffleSender(name, **how))
        for peer in peers:
            for source, target in (("hub", peer), (peer, "hub")):
                self.senders[source].register_peer(target, f"{target}:1")
                await self.senders[source].open_channel(target, "connected")
        await anyio.sleep(0.1)
        return peers

    async def retained(self, name):
        outputs = RetainedOutputs(self.senders[name], self.receivers[name], random.Random(name))
        return await self.stack.enter_async_context(outputs)

    def pause(self, peers):
        for peer in peers:
            self.network.host(peer).pause()


def simulated(test):
    """Run an async test in virtual time, with a :class:`World` as its last argument."""

    async def scenario(arguments, simulation):
        async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
            await test(**arguments | {"world": World(simulation.network, stack, tasks)})
            tasks.cancel_scope.cancel()
            await anyio.sleep_forever()

    @wraps(test)
    def run(**arguments):
        simulate(0, partial(scenario, arguments), faults=FAULTS)

    run.__signature__ = Signature(list(signature(test).parameters.values())[:-1])
    return run
