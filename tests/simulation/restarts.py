"""Restarts a node of a bounded exchange or shuffle, with the same program, at every network event.

Invariant: a node that succeeds has all its rows once, and if all succeed, they have them from the
same incarnation of each input.
"""

import random
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations
from typing import Literal

import anyio
import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.errors import RemoteError
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.testing.faults import Faults
from laminar.testing.simulation import Outcome
from laminar.wire.messages import Data
from tests.simulation.cluster import Cluster, Process, leaves, require, run_plan
from tests.simulation.ledger import Violation
from tests.simulation.partition import ByTarget
from tests.simulation.plan import BASE_CONFIG, FaultEvent, random_fault_events, random_faults

RECONNECT_S = 10.0
LIMIT_S = 12 * RECONNECT_S
SCHEMA = pa.schema({"sender": pa.string(), "version": pa.int8(), "number": pa.int32()})


@dataclass
class Plan:
    seed: int
    kind: Literal["shuffle", "exchange", "dismiss", "readmit"]
    """The last two are exchanges whose engine readmits the victim, with or without a dismissal."""
    inputs: str
    outputs: str
    victim: str
    downtime_s: float
    rows: dict[str, int]
    rows_differ: bool
    """Whether a restarted node has other rows, in the same numbers."""
    delays_s: dict[str, list[float]]
    """By node: before it opens, before its end, and after each message that it consumes."""
    configs: dict[str, ShuffleConfig]
    faults: Faults
    fault_events: list[FaultEvent]
    step: int = 0
    """The network event at which the victim is killed; 0 for none."""


def plan_of(seed: int) -> Plan:
    rng = random.Random(f"restarts {seed}")
    kind = ("shuffle", "exchange", "dismiss", "shuffle", "exchange", "readmit")[seed % 6]
    inputs = outputs = nodes = rng.choice(("ab", "abc"))
    if rng.random() < 0.5:
        inputs, outputs = nodes[: rng.randint(1, 3)], nodes[rng.randint(0, 1) :]
    config = replace(
        BASE_CONFIG,
        reconnect_timeout_s=RECONNECT_S,
        keepalive_interval_s=2.0,
        backoff_max_s=1.0,
        window_bytes=rng.choice((600, 20_000)),
        network_memory_bytes=rng.choice((None, 5000, 1 << 26)),
    )
    faults, events = Faults(delay_s=0.001, jitter_s=rng.choice((0.0, 0.1))), []
    if rng.random() < 0.5:  # small segments would multiply the steps
        faults = replace(random_faults(rng), segment_bytes=1500, buffer_bytes=4000, byte_by_byte=0)
        events = random_fault_events(rng, list(permutations(nodes, 2)))
    plan = Plan(
        seed=seed,
        kind=kind,
        inputs=inputs,
        outputs=outputs,
        victim=rng.choice(nodes),
        downtime_s=rng.choice((0.001, 0.001, 0.3, 2.0, RECONNECT_S + rng.uniform(-1, 4))),
        rows={name: rng.choice((1, 6, 12)) * (name in inputs) for name in nodes},
        rows_differ=rng.random() < 0.5,
        delays_s={name: [rng.choice((0, 0, most)) for most in (0.5, 1, 0.1)] for name in nodes},
        configs=dict.fromkeys(nodes, config),
        faults=faults,
        fault_events=events,
    )
    if rng.random() < 0.4:  # the victim has ended, and is back before the others end
        plan.delays_s = {name: [0, 2 * (name != plan.victim), 0] for name in nodes}
        plan.downtime_s = min(plan.downtime_s, 0.3)
    return plan


class World:
    """One run. Afterwards, all nodes must be able to shuffle in the next epoch."""

    def __init__(self, plan: Plan, simulation) -> None:
        self.plan, self.nodes = plan, "".join(plan.configs)
        self.cluster, self.network = Cluster(simulation, plan.configs), simulation.network
        self.supervised = plan.kind in ("dismiss", "readmit")
        self.steps, self.armed, self.killed = 0, True, False
        self.results = {}
        """The rows or the error of each node's latest incarnation."""
        self.sent, self.recovered, self.exchanges = set(), set(), {}
        self.network.watch(self.on_step)

    async def run(self) -> int:
        """Return the number of steps at which a restart was possible."""
        async with anyio.create_task_group() as self.tasks:
            self.tasks.start_soon(self.cluster.inject_faults, self.plan.fault_events)
            for name in self.nodes:
                self.tasks.start_soon(self.run_node, name)
            await self.cluster.until(lambda: len(self.recovered) == len(self.nodes))
            for process in self.cluster.running.values():
                process.check_drops()
            self.tasks.cancel_scope.cancel()
        return self.steps

    def on_step(self) -> None:
        victim = self.plan.victim
        if not self.armed or victim not in self.cluster.running:
            return
        self.steps += 1
        if self.steps == self.plan.step:
            self.armed, self.killed = False, True
            self.results.pop(victim, None)
            self.exchanges.pop(victim, None)
            self.sent.discard(victim)
            self.cluster.scopes[victim].cancel()
            self.tasks.start_soon(self.crash)

    async def crash(self) -> None:
        """Races with the victim's own closing, so that bytes in flight may or may not arrive."""
        self.network.host(self.plan.victim).crash()
        for exchange in self.exchanges.values() if self.plan.kind == "dismiss" else ():
            exchange.dismiss(self.plan.victim)

    async def run_node(self, name: str) -> None:
        while True:
            async with self.cluster.process(name) as process:
                await self.run_program(process)
            await anyio.sleep(self.plan.downtime_s)
            for exchange in self.exchanges.values():
                exchange.readmit(name, 2 * (self.plan.kind == "dismiss"))

    async def run_program(self, process: Process) -> None:
        name, survivors = process.name, self.nodes.replace(self.plan.victim, "")
        async with anyio.create_task_group() as tasks:
            if name in survivors and len(survivors) > 1 and self.plan.kind == "shuffle":
                tasks.start_soon(self.unaffected_shuffle, process, "other", survivors)
            result = await self.attempt(process)
            await anyio.lowlevel.checkpoint_if_cancelled()
            self.results[name] = result
            self.check(name, result)
        await self.wait_for_all(self.results)
        if self.killed:  # as the membership does; a half-open connection would lose rows again
            process.sender.peer_restarted(self.plan.victim, 2)
            process.receiver.peer_died(self.plan.victim, 1, restarted=True)
        await self.unaffected_shuffle(process, "x", self.nodes)
        self.recovered.add(name)
        self.cluster.notify()
        await anyio.sleep_forever()

    async def wait_for_all(self, arrived) -> None:
        """No node is killed after this."""
        self.cluster.notify()
        await self.cluster.until(lambda: len(arrived) == len(self.nodes))
        self.armed = False

    async def attempt(self, process: Process):
        if not self.supervised:
            await anyio.sleep(self.plan.delays_s[process.name][0])
        try:
            if self.plan.kind == "shuffle":
                return await self.shuffle(process, "x", self.nodes, self.plan.outputs, epoch=0)
            return await self.exchange(process)
        except Exception as error:  # noqa: BLE001 - its class is checked
            return error if self.plan.kind == "shuffle" else leaves(error)[0]

    # -- the programs --------------------------------------------------------------------

    def rows_of(self, sender: str, incarnation: int) -> list[tuple[str, int, int]]:
        """Row ``number`` belongs to output ``number`` modulo the number of outputs."""
        version = incarnation * (self.plan.rows_differ or self.supervised)
        return [(sender, version, number) for number in range(self.plan.rows[sender])]

    def batches(self, process: Process):
        rows = self.rows_of(process.name, process.incarnation)
        for start in range(0, len(rows), 6):
            columns = list(map(list, zip(*rows[start : start + 6], strict=True)))
            yield pa.record_batch(columns, schema=SCHEMA), columns[2]

    async def shuffle(self, process: Process, name: str, nodes: str, outputs: str, epoch: int):
        async with PartitionedShuffle(
            process.name,
            partial(process.exchange, name, epoch=epoch),
            LIMIT_S,
            by=None,
            nodes=list(nodes),
            partitions=len(nodes),
            memory_limit="64MiB",
            spill_dir=None,
            hash="laminar",
            schema=SCHEMA,
        ) as shuffle:
            for batch, numbers in self.batches(process):
                targets = [nodes.index(outputs[number % len(outputs)]) for number in numbers]
                await shuffle.insert(batch, targets)
            await anyio.sleep(self.plan.delays_s[process.name][1])
            await shuffle.finish()
            return [row for _, reader in shuffle for row in _tuples(reader.read_all())]

    async def unaffected_shuffle(self, process: Process, name: str, nodes: str) -> None:
        try:
            rows = await self.shuffle(process, name, nodes, nodes, epoch=1)
        except RemoteError as error:
            raise Violation("isolation", f"{name!r} on {process.name}: {error!r}") from error
        for sender in nodes:
            found = self.origins(rows, sender, process.name, nodes)
            require(self.cluster.incarnations[sender] in found, "isolation", f"{name!r}: {rows}")

    async def exchange(self, process: Process):
        plan, name, rows = self.plan, process.name, []
        inputs = list(plan.inputs * (name in plan.outputs))
        exchange = process.exchange("x", ByTarget(plan.outputs), inputs=inputs)
        if self.supervised and name != plan.victim and plan.victim in [*inputs, *plan.outputs]:
            self.exchanges[name] = exchange
        async with exchange:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.produce, process, exchange)
                await self.consume(name, exchange, rows)
                await anyio.lowlevel.checkpoint_if_cancelled()
                self.check_rows(name, rows)  # whatever becomes of its output
            if name in plan.inputs:
                await self.tolerating(name, process.sender.flush)
            await self.consume(name, exchange, rows)  # reports losses since its inputs ended
        if not self.supervised:
            await process.sender.flush()  # reports a refusal of its ended output
        return rows

    async def consume(self, name: str, exchange, rows) -> None:
        async def iterate():
            async for _, message in exchange:
                if isinstance(message, Data):
                    rows.extend(_tuples(message.batch))
                await anyio.sleep(self.plan.delays_s[name][2])

        while True:
            if not await self.tolerating(name, iterate):
                await self.cluster.until(lambda: self.cluster.incarnations[self.plan.victim] == 2)
                exchange.readmit(self.plan.victim)
            elif not self.supervised or len(self.sent) == len(self.nodes):
                return
            else:  # its only input is dismissed, or it has none
                await anyio.sleep(0.5)
                await self.tolerating(name, iterate)

    async def produce(self, process: Process, exchange) -> None:
        name = process.name
        self.cluster.notify()
        for batch, numbers in self.batches(process):
            targets = pa.array([number % len(self.plan.outputs) for number in numbers])
            send = partial(exchange.send, batch.append_column("target", targets))
            await self.tolerating(name, send)
        await anyio.sleep(self.plan.delays_s[name][1])
        if self.supervised:  # an engine ends its input only when all nodes are back
            await anyio.sleep(0.3)
            await anyio.lowlevel.checkpoint_if_cancelled()
            self.sent.add(name)
            await self.wait_for_all(self.sent)
            await self.tolerating(name, process.sender.flush)
        if name in self.plan.inputs:
            await exchange.end()

    async def tolerating(self, name: str, call) -> bool:
        """An engine that does not dismiss the victim expects the transport to report its loss."""
        try:
            await call()
        except RemoteError as error:
            expected = self.plan.kind == "readmit" and self.killed and name != self.plan.victim
            if not expected or "restarted during exchange" in str(error):
                raise
            return False
        return True

    # -- the oracle ----------------------------------------------------------------------

    def origins(self, rows, sender: str, receiver: str, outputs: str) -> set[int]:
        """The incarnations of ``sender`` of which ``receiver`` has exactly its share, in order."""
        return {
            number
            for number in range(1, self.cluster.incarnations[sender] + 1)
            if [row for row in rows if row[0] == sender]
            == [
                it
                for it in self.rows_of(sender, number)
                if outputs[it[2] % len(outputs)] == receiver
            ]
        }

    def check_rows(self, name: str, result) -> None:
        plan, detail = self.plan, f"{name}: {result!r}"
        require(len(set(result)) == len(result), "once", detail)
        if self.supervised:  # the engine answers for what the first incarnation sent and consumed
            result = [row for row in result if row[1] == self.cluster.incarnations[row[0]]]
            if name == plan.victim and self.killed:
                return
        for sender in plan.inputs:
            require(self.origins(result, sender, name, plan.outputs), "loss", detail)

    def check(self, name: str, result) -> None:
        plan, detail = self.plan, f"{name}: {result!r}"
        if isinstance(result, Violation):
            raise result
        if isinstance(result, Exception):
            require(isinstance(result, RemoteError), "error class", detail)
            require(self.killed and not self.supervised, "reporting", detail)
            self.network.fired["failed"] = 1
            return
        self.check_rows(name, result)
        succeeded = {node: it for node, it in self.results.items() if isinstance(it, list)}
        if len(succeeded) == len(self.nodes) and not self.supervised:
            found = [
                self.origins(it, plan.victim, at, plan.outputs) for at, it in succeeded.items()
            ]
            require(set.intersection(*found), "incarnation", f"all succeeded with {succeeded}")


def _tuples(rows) -> list[tuple]:
    return [tuple(row.values()) for row in rows.to_pylist()]


def run_step(plan: Plan, step: int) -> Outcome[int]:
    try:
        return run_plan(World, replace(plan, step=step), LIMIT_S)
    except Violation as violation:
        violation.args = (f"{violation} ({plan.kind}, {plan.victim} killed at step {step})",)
        raise


def run_seed(seed: int, stride: int = 1) -> Outcome[int]:
    """Run the plan without a restart, and then with one at every ``stride``-th step of that run."""
    plan = plan_of(seed)
    outcome = run_step(plan, 0)
    for step in range(1 + seed % stride, outcome.result + 1, stride):
        outcome.fired.update(run_step(plan, step).fired)
    return outcome
