"""A simulated exchange from one sender to recording consumers, for the tests of steps."""

import functools
import inspect
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import numpy as np
import pyarrow as pa

from laminar import CustomPartitioner, Data, LaminarError
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.simulation.cluster import Cluster
from tests.simulation.plan import BASE_CONFIG

DELAY_S = 0.0001
"""The latency of the network, far below the time that a row may wait for a step."""

CONSUMERS = "b", "c"


def simulated(test):
    """Run an asynchronous test in virtual time. Its first parameter gets the simulation."""

    @functools.wraps(test)
    def run(**arguments):
        faults = Faults(delay_s=DELAY_S, buffer_bytes=1 << 24, segment_bytes=1 << 20)
        simulate(0, lambda simulation: test(simulation, **arguments), faults=faults, limit_s=120)

    del run.__wrapped__  # pytest would take it for an asynchronous test
    run.__signature__ = inspect.signature(functools.partial(test, None))
    return run


def keyed(start, rows=4, key=None):
    """Rows numbered from ``start``. The key is their number, or ``key`` for all."""
    numbers = np.arange(start, start + rows)
    return pa.record_batch({"row": numbers, "key": numbers if key is None else np.full(rows, key)})


def by_parity(nodes=CONSUMERS):
    """Even keys go to the first node, and odd keys to the second."""
    return CustomPartitioner(lambda batch: batch["key"].to_numpy() % 2, nodes)


class Fabric:
    """Node ``a`` sends. Channels do not coalesce, so each batch that arrives is from one step."""

    def __init__(self, simulation, partitioner, config):
        self.network, self.partitioner = simulation.network, partitioner
        self.cluster = Cluster(simulation, dict.fromkeys(("a", *partitioner.nodes), config))
        self.events = {node: [] for node in partitioner.nodes}
        """Each node's messages and errors, with their times of arrival."""
        self.consumers, self.stalled = {}, set()
        self.consuming_s = 0.0
        self.tasks = self.sender = self.exchange = None

    async def run_consumer(self, node, *, task_status=anyio.TASK_STATUS_IGNORED):
        async with self.cluster.process(node) as process:
            exchange = self.consumers[node] = process.exchange("x", self.partitioner, inputs=["a"])
            task_status.started()
            await self.consume(node, exchange)
            await anyio.sleep_forever()

    async def consume(self, node, exchange):
        try:
            async for _, message in exchange:
                self.events[node].append((anyio.current_time(), message))
                self.cluster.notify()
                await self.cluster.until(lambda: node not in self.stalled)
                if self.consuming_s:
                    await anyio.sleep(self.consuming_s)
        except LaminarError as error:
            self.events[node].append((anyio.current_time(), error))

    def kill(self, node):
        self.cluster.scopes[node].cancel()
        self.network.host(node).crash()

    def resume(self):
        self.stalled.clear()
        self.cluster.notify()

    def messages(self, node):
        return [message for _, message in self.events[node]]

    def batches(self, node):
        return [message.batch for message in self.messages(node) if isinstance(message, Data)]

    def rows(self, node):
        return [row for batch in self.batches(node) for row in batch["row"].to_pylist()]

    def all_rows(self):
        return sorted(row for node in self.events for row in self.rows(node))

    def arrivals(self):
        """When each row has arrived."""
        return {
            row: time
            for events in self.events.values()
            for time, message in events
            if isinstance(message, Data)
            for row in message.batch["row"].to_pylist()
        }

    @property
    def held_bytes(self):
        return self.exchange._steps.pending.size_bytes

    async def hold_rows(self):
        """Send rows 0 to 11, of which the last eight then wait for a step."""
        for start in (0, 4, 8):
            await self.exchange.send(keyed(start))
        assert self.held_bytes

    async def finish(self):
        await self.exchange.end()
        await settle()


async def settle():
    """Let all that is under way arrive."""
    await anyio.sleep(0.5)


@asynccontextmanager
async def fabric_of(simulation, partitioner=None, **settings):
    """A connected :class:`Fabric`; ``settings`` are those of ``ShuffleConfig``."""
    config = replace(BASE_CONFIG, coalesce_bytes=1, reconnect_timeout_s=4.0, **settings)
    fabric = Fabric(simulation, partitioner or by_parity(), config)
    async with anyio.create_task_group() as fabric.tasks:
        for node in fabric.events:
            if node != "a":
                await fabric.tasks.start(fabric.run_consumer, node)
        async with fabric.cluster.process("a") as process:
            fabric.sender = process.sender
            fabric.exchange = process.exchange("x", fabric.partitioner, inputs=["a"])
            await fabric.exchange.__aenter__()
            if "a" in fabric.events:
                fabric.tasks.start_soon(fabric.consume, "a", fabric.exchange)
            await settle()
            yield fabric
            fabric.tasks.cancel_scope.cancel()
