"""Producers deliver one query after another to a node that opens them in time, late or never.

Invariant: no producer is blocked for long by the rows of earlier queries. A consumer gets all its
rows or an error, however late it is. It gets its rows if the memory has room for all queries.
"""

import random
from dataclasses import dataclass, replace
from math import inf
from typing import Literal
from unittest.mock import patch

import anyio
import numpy as np
import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, RemoteError
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.keyless_partitioners import BroadcastPartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.inbound import inbox
from laminar.shuffle.inbound.unopened import STALE_TIMEOUTS
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.faults import Faults
from laminar.testing.simulation import Outcome
from laminar.wire.messages import Data
from tests.simulation.cluster import PORT, Cluster, Process, require, run_plan
from tests.simulation.plan import BASE_CONFIG

RECONNECT_S = 6.0
STALE_S = STALE_TIMEOUTS * RECONNECT_S
BLOCKED_S_MAX = STALE_S + 3 * RECONNECT_S
LIMIT_S = 3000.0
MEMORY_BYTES = 1 << 20
"""Of which 320 KiB are the pool for grants."""

RESIDENTS = "resident-1", "resident-2"
"""Producers that outlive their queries. The others leave or crash after theirs."""


@dataclass
class Query:
    name: str
    producers: dict[str, float]
    """The pause before each one starts; one after another."""
    rows: int
    """Of each producer, with eight bytes each."""
    ending: Literal["leave", "crash", "crash before the end"]
    """What the producers do that are no residents."""
    keyed: bool
    open_s: float
    """When the consumer opens it, counted from its start; infinite for after all queries."""


@dataclass
class Plan:
    seed: int
    queries: list[Query]
    fits: bool
    notices_max: int
    config: ShuffleConfig
    faults: Faults


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"abandoned {seed}")
    fits, queries = seed % 4 == 0, []
    resident_share = rng.choice((0.0, 0.5, 1.0))
    for number in range(rng.randint(2, 3) if fits else rng.randint(8, 14)):
        names = [
            resident if rng.random() < resident_share else f"producer-{number}-{index}"
            for index, resident in enumerate(RESIDENTS[: rng.randint(1, 2)])
        ]
        pauses = (0, 0, 0, rng.uniform(0, 3), rng.uniform(0, 2 * STALE_S))
        queries.append(
            Query(
                name=f"query-{number}",
                producers={name: rng.choice(pauses) for name in names},
                rows=rng.choice((1, 2000) if fits else (1, 4000, 8000, 8000)),
                ending="leave" if fits else rng.choice(("leave", "crash", "crash before the end")),
                keyed=rng.random() < 0.7,
                open_s=rng.choice((0, rng.uniform(0, 4 * STALE_S), inf, inf, inf)),
            )
        )
    config = replace(
        BASE_CONFIG,
        reconnect_timeout_s=RECONNECT_S,
        keepalive_interval_s=3.0,
        keepalive_timeout_s=6.0,
        network_memory_bytes=MEMORY_BYTES,
        target_frame_bytes=16 << 10,
        coalesce_bytes=1,
    )
    faults = Faults(delay_s=0.001, buffer_bytes=64 << 10, segment_bytes=64 << 10)
    return Plan(seed, queries, fits, rng.choice((1, 3, 1024)), config, faults)


class World:
    """Runs the producers of each query in turn, and its consumer at the planned time."""

    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.network = plan, simulation.network
        self.cluster = Cluster(simulation, dict.fromkeys(("consumer", *RESIDENTS), plan.config))

    async def run(self) -> None:
        process = self.cluster.process
        async with process("consumer") as consumer, process(RESIDENTS[0]), process(RESIDENTS[1]):
            consumer.receiver._peer_states._dead_max = 0  # as after a thousand more producers
            async with anyio.create_task_group() as tasks:
                for query in self.plan.queries:
                    if query.open_s < inf:
                        tasks.start_soon(self.consume, consumer, query, query.open_s)
                    for producer, pause_s in query.producers.items():
                        await anyio.sleep(pause_s)
                        await self.deliver(producer, query)
                await anyio.sleep(2 * STALE_S)
                for query in self.plan.queries:
                    if query.open_s == inf:
                        tasks.start_soon(self.consume, consumer, query, 0)
            await anyio.sleep(RECONNECT_S)
            for each in self.cluster.running.values():
                used = (
                    each.sender.statistics().memory_bytes,
                    each.receiver.statistics().memory_bytes,
                )
                require(used == (0, 0), "leak", f"{each.name}: {used} bytes in its budgets")

    async def deliver(self, name: str, query: Query) -> None:
        with anyio.move_on_after(BLOCKED_S_MAX) as waiting:
            try:
                if name in RESIDENTS:
                    await self.produce(self.cluster.running[name], query, ends=True)
                else:
                    await self.run_transient(name, query)
            except* ChannelClosedError:  # the consumer has failed on another input
                require(self.network.fired["failed"], "reporting", f"{name} failed {query.name}")
        require(not waiting.cancel_called, "blocked", f"{name} cannot deliver {query.name}")

    async def run_transient(self, name: str, query: Query) -> None:
        """The consumer has no address of this producer, as if it had forgotten it."""
        host = self.network.host(name)
        options = {"config": self.plan.config, "network": host, "incarnation": 1}
        options["rng"] = random.Random(name)
        with anyio.CancelScope() as scope:
            async with (
                ShuffleReceiver(name, f"{name}:{PORT}", **options) as receiver,
                ShuffleSender(name, **options) as sender,
            ):
                sender.register_peer("consumer", f"consumer:{PORT}")
                ends = query.ending != "crash before the end"
                await self.produce(Process(name, 1, sender, receiver), query, ends=ends)
                if query.ending != "leave":
                    scope.cancel()
                    host.crash()

    def open(self, process: Process, query: Query) -> Exchange:
        keyed = HashPartitioner(["number"], ["consumer"])
        partitioner = keyed if query.keyed else BroadcastPartitioner(["consumer"])
        return process.exchange(query.name, partitioner, inputs=query.producers)

    async def produce(self, process: Process, query: Query, *, ends: bool) -> None:
        async with self.open(process, query) as exchange:
            await exchange.send(pa.record_batch({"number": np.arange(query.rows)}))
            if not ends:
                await process.sender.flush()
                self.network.host(process.name).pause()  # its crash comes before the close
                return
            await exchange.end()
        await process.sender.flush()

    async def consume(self, process: Process, query: Query, after_s: float) -> None:
        await anyio.sleep(after_s)
        numbers = {name: [] for name in query.producers}
        try:
            async with self.open(process, query) as exchange:
                async for peer, message in exchange:
                    if isinstance(message, Data):
                        numbers[peer] += message.batch["number"].to_pylist()
        except RemoteError as error:
            require(not self.plan.fits, "reporting", f"{query.name}: {error}")
            self.network.fired["failed"] = 1
            if "were dropped" in str(error):
                self.network.fired["dropped"] = 1
            return
        self.network.fired["complete"] = 1
        for name, found in numbers.items():
            is_complete = sorted(found) == list(range(query.rows))
            require(is_complete, "loss", f"{query.name} has {len(found)} rows of {name}")


def run_seed(seed: int) -> Outcome[None]:
    plan = plan_of(seed)
    with patch.object(inbox, "DROP_NOTICES_MAX", plan.notices_max):
        return run_plan(World, plan, LIMIT_S)
