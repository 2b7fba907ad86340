"""Reads and copies of retained output under cuts, restarts, drops and cancellation.

Invariant: a read has exactly the model's rows, in order, or names only outputs that are really lost
or whose holder it could not reach. A holder that is known to be up is never lost. Channels beside
the read are unaffected, and nothing remains of it.
"""

import gc
import random
from contextlib import ExitStack
from dataclasses import dataclass, replace
from itertools import permutations
from math import inf
from unittest.mock import Mock, patch

import anyio
import pyarrow as pa

from laminar.arrow.buffer import blocks
from laminar.config import ShuffleConfig
from laminar.errors import (
    LaminarError,
    OutputLostError,
    PeerUnreachableError,
    RemoteError,
    StreamBrokenError,
)
from laminar.partition.keyless_partitioners import BroadcastPartitioner
from laminar.shuffle.fetch import pool
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.testing.faults import Faults
from laminar.testing.simulation import Outcome
from laminar.wire.messages import Data
from tests.simulation.cluster import Cluster, Process, require, run_plan
from tests.simulation.ledger import Violation
from tests.simulation.plan import (
    BASE_CONFIG,
    FAULTS_END_S,
    FaultEvent,
    random_fault_events,
    random_faults,
)

RECONNECT_S = 12.0
DETECTION_S = 4.0
"""The longest that keepalives, a dial and its backoff add to an outage."""
LIMIT_S = 300.0
"""Less than ``busy_timeout_s``, so that a read which needs that timeout counts as hung."""
IDLE_S = 4.0
"""Short, so that connections also expire between the reads."""
PARTITIONS = 5
KILLS = ("restart", "death", "power loss", "bare receiver")
OUTAGES = ("cut", "one-way cut", "refusal", "one-way refusal", "hang-ups", "small packets")
"""During the last two, handshakes succeed, but requests or their responses fail."""
PACKET_BYTES_MAX = 250


@dataclass
class Plan:
    seed: int
    configs: dict[str, ShuffleConfig]
    failure: str
    victim: str
    start_s: float
    """When reads begin. An outage follows the transient faults, whose end would heal it."""
    failure_after_s: float
    duration_s: float
    membership: str | None
    """``exact`` reports a death, and suspects a node in an outage; ``alive`` does neither."""
    delay_s: float
    block_bytes: int
    dictionary: bool
    faults: Faults
    fault_events: list[FaultEvent]


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"fetches {seed}")
    nodes = "abcd"[: rng.choice((2, 3, 3, 4))]
    failure = rng.choice(("none", "none", "restart", "restart", *KILLS, *OUTAGES))
    configs = {
        name: replace(
            BASE_CONFIG,
            reconnect_timeout_s=RECONNECT_S,
            network_memory_bytes=rng.choice((None, 5000, 60_000, 12 << 20)),
            window_bytes=rng.choice((1200, 40_000)),
            target_frame_bytes=rng.choice((400, 8000)),
            coalesce_bytes=1,
            compression=rng.choice((None, None, "auto", "zstd")),
        )
        for name in nodes
    }
    faults = replace(random_faults(rng), segment_bytes=1500, buffer_bytes=rng.choice((1500, 65536)))
    return Plan(
        seed=seed,
        configs=configs,
        failure=failure,
        victim=rng.choice(nodes),
        start_s=rng.choice((FAULTS_END_S + 0.1, 8)) * (failure in (*OUTAGES, "power loss")),
        failure_after_s=rng.uniform(0.01, 1.0),
        duration_s=rng.choice((rng.random(), 5.0, RECONNECT_S + rng.uniform(-2, 6), 40.0)),
        membership=rng.choice((None, "alive", "exact", "alive")),
        delay_s=rng.choice((0.01, 0.01, 0.05)),
        block_bytes=rng.choice((700, 3000, 1 << 20)),
        dictionary=rng.random() < 0.3,
        faults=faults,
        fault_events=random_fault_events(rng, list(permutations(nodes, 2))),
    )


class World:
    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.network, self.rng = plan, simulation.network, simulation.rng
        self.cluster = Cluster(simulation, plan.configs)
        self.variants = random.Random(f"variants {plan.seed}")
        self.model = []
        """For each task: its rows, and the handles of its output and of its copies."""
        self.lost = set()
        self.undropped = set()
        """The outputs whose drop has begun, and is not confirmed."""
        self.services: dict[str, RetainedOutputs] = {}
        self.busy = set(plan.configs)
        self.outage_s = inf, inf
        """When a read may fail because of the victim."""
        self.broken = set()
        """The (reader, holder) pairs between which reads fail then."""

    async def run(self) -> None:
        async with anyio.create_task_group() as self.tasks:
            self.tasks.start_soon(self.inject_faults)
            for name in self.plan.configs:
                self.tasks.start_soon(self.run_node, name)
            await self.inject_failure()
            await self.cluster.until(lambda: not self.busy)
            await anyio.sleep(DETECTION_S)
            self.outage_s = inf, inf
            for name in self.services:  # nothing stays broken
                await self.read(name, lambda output: output not in self.lost)
            await self.check_leaks()
            self.tasks.cancel_scope.cancel()

    async def inject_faults(self) -> None:
        await self.cluster.inject_faults(self.plan.fault_events)
        self.network.faults = Faults(delay_s=self.plan.delay_s, jitter_s=0.03)  # reads take time

    async def inject_failure(self) -> None:
        plan, victim = self.plan, self.plan.victim
        await anyio.sleep(plan.start_s + plan.failure_after_s)
        if plan.failure in OUTAGES:
            await self.isolate(victim)
        elif plan.failure in KILLS:
            for other in plan.configs if plan.failure == "power loss" else ():
                self.network.cut(victim, other)  # so that no reset arrives
            self.network.host(victim).crash()
            self.cluster.scopes[victim].cancel()
            self.lost |= {it for _, handles in self.model for it in handles if it.node == victim}
            del self.services[victim]
            self.busy.discard(victim)
            self.broken = {(name, victim) for name in plan.configs}
            self.outage_s = anyio.current_time(), inf
            self.report_victim(gone=True)
            await anyio.sleep(plan.duration_s)
            if plan.failure == "restart":
                self.busy.add(victim)
                self.tasks.start_soon(self.run_node, victim)
            elif plan.failure == "bare receiver":
                self.tasks.start_soon(self.run_replacement, victim)

    async def isolate(self, victim: str) -> None:
        plan, now = self.plan, anyio.current_time()
        if plan.duration_s > RECONNECT_S - DETECTION_S:
            self.outage_s = now + RECONNECT_S - DETECTION_S, now + plan.duration_s + DETECTION_S
        ends = [self.rng.randrange(2)] if plan.failure.startswith("one-way") else [0, 1]
        paths = [it for it in permutations(plan.configs, 2) for end in ends if it[end] == victim]
        self.broken = set(paths)
        if plan.failure.endswith("cut"):  # a connection needs both directions
            self.broken |= {path[::-1] for path in paths}
        elif plan.failure == "hang-ups":
            self.broken = {path for path in paths if path[1] == victim}
        self.report_victim(gone=False)
        with ExitStack() as patches:
            if plan.failure == "hang-ups":
                hang_up = Mock(side_effect=StreamBrokenError("a hang-up"))
                patches.enter_context(patch.object(self.services[victim]._server, "_send", hang_up))
            for path in paths:
                if plan.failure.endswith("cut"):
                    self.network.cut(*path, one_way=True)
                elif plan.failure.endswith("refusal"):
                    self.network.refuse(*path)
                    self.network.reset_connections(*path)
                elif plan.failure == "small packets":
                    self.network.drop_large(*path, PACKET_BYTES_MAX)
            await anyio.sleep(plan.duration_s)
        for path in paths:
            self.network.heal(*path)

    def report_victim(self, *, gone: bool) -> None:
        """An exact membership takes the victim for dead, or else it and the others for suspect."""
        for name, service in self.services.items() if self.plan.membership == "exact" else ():
            for other in self.plan.configs:
                if (name, other) in self.broken and name != other:
                    service.member_changed(other, 1, gone=gone)

    async def run_replacement(self, name: str) -> None:
        async with self.cluster.process(name):
            await anyio.sleep_forever()

    async def run_node(self, name: str) -> None:
        rng = random.Random(self.rng.random())
        async with (
            self.cluster.process(name) as process,
            RetainedOutputs(process.sender, process.receiver, rng) as self.services[name],
        ):
            for member in self.plan.configs if self.plan.membership else ():
                self.services[name].member_changed(member, 1, gone=False, is_alive=True)
            for _ in range(rng.randint(1, 2)):
                await self.write(name)
            await anyio.sleep_until(self.plan.start_s)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.exchange, process)
                for _ in range(rng.randint(1, 2)):
                    tasks.start_soon(self.work, name)
            self.busy.remove(name)
            self.cluster.notify()
            await anyio.sleep_forever()

    # -- what the nodes do ---------------------------------------------------------------

    async def work(self, name: str) -> None:
        for _ in range(3):
            await anyio.sleep(self.rng.random() * self.rng.choice((0.3, 0.3, self.plan.duration_s)))
            await self.rng.choices((self.read, self.copy, self.drop, self.merge), (12, 4, 1, 2))[0](
                name
            )

    async def write(self, name: str) -> None:
        rng, first = self.rng, self.rng.getrandbits(40)
        filled = rng.sample(range(PARTITIONS), rng.randint(1, PARTITIONS))
        rows = [
            {"partition": rng.choice(filled), "id": first + number, "text": name * (number % 40)}
            for number in range(rng.choice((0, 3, 40, 200)))
        ]
        text = pa.dictionary(pa.int32(), pa.string()) if self.plan.dictionary else pa.string()
        schema = pa.schema({"partition": pa.int32(), "id": pa.int64(), "text": text})
        table = pa.Table.from_pylist(rows, schema)
        options = WriteOptions(
            partitions=PARTITIONS,
            partition=table["partition"].to_numpy(),
            schema=schema,
            memory_limit=rng.choice((1, "64MiB")),
        )
        self.model.append((rows, [await self.services[name].write("s", table, options)]))
        self.network.fired.update(["spilled"] * bool(self.services[name].store.usage.spilled_bytes))

    async def drop(self, name: str) -> None:
        output = self.rng.choice([it for _, each in self.model for it in each])
        began_s = anyio.current_time()
        self.lost.add(output)
        self.undropped.add(output)
        try:
            await self.services[name].drop_outputs([output])
        except RemoteError as error:
            require(self.is_broken(name, output.node, began_s), "reporting", f"{name}: {error}")
        else:
            self.undropped.discard(output)
            self.network.fired.update(["remote_drop"] * (output.node != name))

    async def copy(self, name: str) -> None:
        (_, handles), began_s = self.rng.choice(self.model), anyio.current_time()
        source, limit = self.rng.choice(handles), self.rng.choice((1, "64MiB"))
        try:
            with anyio.move_on_after(self.rng.choice((0.05, inf, inf))):
                handles.append(
                    await self.services[name].copy(source, WriteOptions(memory_limit=limit))
                )
        except RemoteError as error:
            self.check_error(name, [source], error, began_s)

    async def merge(self, name: str) -> None:
        rng, service, began_s = self.rng, self.services[name], anyio.current_time()
        tasks = rng.sample(self.model, rng.randint(1, len(self.model)))
        chosen = {rng.choice(handles): rows for rows, handles in tasks}
        options, merged = WriteOptions(memory_limit=rng.choice((1, "64MiB"))), None
        try:
            with anyio.move_on_after(rng.choice((0.05, inf, inf))):
                merged = await service.merge(chosen, options)
        except RemoteError as error:
            self.check_error(name, chosen, error, began_s)
        if merged is not None:
            found = await service.read(ReadOptions.of(merged)).read_all()
            await service.drop_output(merged)
            written = [row for rows in chosen.values() for row in rows]
            expected = sorted(written, key=lambda row: row["partition"])
            require(found.to_pylist() == expected, "order", f"{name}: a merge has other rows")

    async def read(self, name: str, usable=lambda _: True) -> None:
        rng = self.rng
        tasks = rng.sample(self.model, rng.randint(1, len(self.model)))
        chosen = {it: rows for rows, handles in tasks if usable(it := rng.choice(handles))}
        wanted = rng.sample(range(PARTITIONS), rng.randint(1, PARTITIONS))
        if chosen and len(wanted) == PARTITIONS:  # one at a time, so that the node reads ahead
            for partition in range(PARTITIONS):
                await self.check_read(name, chosen, [partition])
        elif chosen:
            await self.check_read(name, chosen, wanted)

    async def check_read(self, name: str, chosen, wanted) -> None:
        rng, began_s = self.rng, anyio.current_time()
        expected = [
            row
            for rows in chosen.values()
            for at in wanted
            for row in rows
            if row["partition"] == at
        ]
        groups, part = [[output] for output in chosen], None
        if self.variants.random() < 0.6:
            groups = [[it, *(copy for copy in self.copies_of(it) if copy != it)] for it in chosen]
        if self.variants.random() < 0.2:
            part = self.variants.randrange(3), 3
            expected = expected[len(expected) * part[0] // 3 : len(expected) * (part[0] + 1) // 3]
        outputs = [output for group in groups for output in group]
        options = ReadOptions.of(outputs, wanted, None, None, part)
        reader, found = self.services[name].read(options), []
        self.network.fired.update(["read_ahead"] * any(part.answer for part in reader._read.parts))
        try:
            with anyio.move_on_after(rng.random() / 5 if rng.random() < 0.2 else inf) as scope:
                await self.drain(reader, found)
                require(len(found) >= len(expected), "loss", f"{name}: a read ended short")
            if scope.cancelled_caught:
                self.network.fired["abandoned"] += 1
                if rng.random() < 0.5:
                    await reader.aclose()
        except RemoteError as error:
            self.check_error(name, outputs, error, began_s)
            named = set(getattr(error, "outputs", ()))
            is_whole = all(named.isdisjoint(group) or named >= set(group) for group in groups)
            require(is_whole, "reporting", f"{name}: a lost output has a copy: {error!r}")
        self.network.fired.update(["fail_over"] * (reader._read.sources != list(chosen)))
        require(found == expected[: len(found)], "order", f"{name}: other rows than were written")

    def copies_of(self, output):
        return next(handles for _, handles in self.model if output in handles)

    async def drain(self, reader, found) -> None:
        """Read to the end, with pauses and with calls that are cancelled."""
        while True:
            with anyio.move_on_after(self.rng.choice((0.0, 0.02, inf))):
                if (batch := await anext(reader, None)) is None:
                    return
                found += batch.to_pylist()
            await anyio.sleep(self.rng.choice((0, 0, 0.05)))

    async def exchange(self, process: Process) -> None:
        """Among the nodes that stay connected. Their flushes also cover the links to the victim."""
        plan, rows = self.plan, []
        nodes = [name for name in plan.configs if name != plan.victim or plan.failure == "none"]
        if process.name not in nodes:
            return

        async def produce():
            for number in range(4):
                await anyio.sleep(self.rng.random() * plan.duration_s / 2)
                try:
                    with anyio.fail_after(RECONNECT_S - 1):
                        await exchange.send(pa.record_batch({"number": [number]}))
                        await process.sender.flush()
                except (LaminarError, TimeoutError) as error:
                    raise Violation("isolation", f"{process.name}: {error!r}") from error
            await exchange.end()

        async with (
            process.exchange("x", BroadcastPartitioner(nodes)) as exchange,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(produce)
            async for peer, message in exchange:
                if isinstance(message, Data):
                    rows += [(peer, number) for number in message.batch["number"].to_pylist()]
        require(sorted(rows) == [(at, n) for at in nodes for n in range(4)], "isolation", f"{rows}")

    # -- the oracle ----------------------------------------------------------------------

    def is_broken(self, reader: str, holder: str, began_s: float) -> bool:
        """Whether a call since ``began_s`` may have failed. The opposite path does not matter."""
        during = self.outage_s[0] <= anyio.current_time() and began_s <= self.outage_s[1]
        return during and reader != holder and (reader, holder) in self.broken

    def check_error(self, name: str, outputs, error: RemoteError, began_s: float) -> None:
        plan = self.plan
        detail = f"{name}, from {began_s:.2f} to {anyio.current_time():.2f} s: {error!r}"
        is_up = plan.membership == "alive" or plan.failure in OUTAGES[-2:]
        if isinstance(error, OutputLostError):
            self.network.fired["output_lost"] += 1
            require(error.outputs and set(error.outputs) <= set(outputs), "reporting", detail)
            for output in set(error.outputs) - self.lost:
                require(self.is_broken(name, output.node, began_s), "reporting", detail)
                require(not is_up, "reporting", f"a holder that is up is lost: {detail}")
            return
        self.network.fired["unreachable"] += 1
        require(isinstance(error, PeerUnreachableError), "reporting", detail)
        require(not getattr(error, "outputs", None), "reporting", detail)
        require(error.peer in {output.node for output in outputs}, "reporting", detail)
        require(is_up and self.is_broken(name, error.peer, began_s), "reporting", detail)

    async def check_leaks(self) -> None:
        for output in self.undropped:
            if output.node in self.services:
                self.services[output.node].store.drop(output._location.id)
        await anyio.sleep(IDLE_S + RECONNECT_S + 2 * DETECTION_S)
        for name, service in self.services.items():
            fetcher, server = service.fetcher, service._server
            process, memory = self.cluster.running[name], NetworkMemory.of(self.plan.configs[name])
            if fetcher._free_bytes() != memory.prefetch_bytes:
                gc.collect()
            kept = {it for _, each in self.model for it in each if it.node == name} - self.lost
            left = {
                "outputs": len(service.store._outputs) - len(kept),
                "prefetched bytes": memory.prefetch_bytes - fetcher._free_bytes(),
                "calls": len(fetcher.holders._running),
                "pools": len(fetcher.holders.pools.by_holder),
                "extra connections": fetcher.holders.pools._extra_count,
                "served connections": len(server._readers),
                "served bytes": memory.serve_bytes - server._free_bytes,
                "bytes to send": process.sender.statistics().memory_bytes,
                "frames": sum(len(inbox._items()) for inbox in process.receiver._inboxes),
            }
            require(not any(left.values()), "leak", f"{name}: {left}")
            process.check_drops()
            await service.drop_shuffle("s")
            held = service.statistics()
            sizes = held.outputs, held.held_bytes, held.spilled_bytes
            require(sizes == (0, 0, 0), "leak", f"{name} has outputs after a drop")


def run_seed(seed: int) -> Outcome[None]:
    plan = plan_of(seed)
    with (
        patch.object(blocks, "BLOCK_BYTES", plan.block_bytes),
        patch.multiple(pool, IDLE_S=IDLE_S, EXTRA_IDLE_S=IDLE_S / 4),
    ):
        return run_plan(World, plan, LIMIT_S)
