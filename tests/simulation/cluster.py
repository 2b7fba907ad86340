"""Simulated processes that can be killed, and the runner that all scenarios share."""

import random
from contextlib import asynccontextmanager
from typing import NamedTuple

import anyio

from laminar.config import ShuffleConfig
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import Outcome, SimulationHungError, simulate
from tests.simulation.ledger import Violation
from tests.simulation.plan import FAULTS_END_S
from tests.simulation.windows import HARMLESS_DROPS

PORT = 7000


def require(holds: object, invariant: str, detail: str) -> None:
    if not holds:
        raise Violation(invariant, detail)


def leaves(error: BaseException) -> list[BaseException]:
    """The exceptions in nested groups."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in leaves(each)]
    return [error]


def run_plan(world, plan, limit_s: float) -> Outcome:
    """Simulate ``world(plan, simulation).run()``; any failure is a :class:`Violation`."""
    try:
        return simulate(
            plan.seed,
            lambda simulation: world(plan, simulation).run(),
            faults=plan.faults,
            limit_s=limit_s,
        )
    except SimulationHungError as error:
        raise Violation("hang", str(error)) from error
    except BaseExceptionGroup as error:
        for leaf in leaves(error):
            if isinstance(leaf, Violation):
                raise leaf from error
        raise Violation("crash", f"the fabric itself failed: {leaves(error)!r}") from error


async def inject_fault(network, fault) -> None:
    """Inject a reset, pause or partition, and heal it after its duration."""
    _, kind, first, second, duration_s = fault
    if kind == "reset":
        network.reset_connections(first, second)
    elif kind == "pause":
        network.host(first).pause()
        await anyio.sleep(duration_s)
        network.host(first).resume()
    else:
        network.cut(first, second, one_way=kind == "one_way_partition")
        await anyio.sleep(duration_s)
        network.heal(first, second)


class Process(NamedTuple):
    """One incarnation of a node."""

    name: str
    incarnation: int
    sender: ShuffleSender
    receiver: ShuffleReceiver

    def exchange(self, name: str, partitioner, **options) -> Exchange:
        return Exchange(
            name, sender=self.sender, receiver=self.receiver, partitioner=partitioner, **options
        )

    def check_idle(self) -> None:
        """Both budgets are back to zero, and no peer broke the protocol."""
        used = self.sender.statistics().memory_bytes, self.receiver.statistics().memory_bytes
        require(used == (0, 0), "leak", f"{self.name}: {used} bytes in its budgets")
        self.check_drops()

    def check_drops(self) -> None:
        drops = set(self.receiver.drops) - HARMLESS_DROPS
        require(not drops, "honest peers", f"{self.name} disconnected a peer for {drops}")


class Cluster:
    """Nodes at fixed addresses, one on each host."""

    def __init__(self, simulation, configs: dict[str, ShuffleConfig]) -> None:
        self.network, self.rng, self.configs = simulation.network, simulation.rng, configs
        self.running: dict[str, Process] = {}
        self.incarnations = dict.fromkeys(configs, 0)
        self.scopes: dict[str, anyio.CancelScope] = {}
        """Cancelling one kills that process."""
        self._changed = anyio.Event()

    @asynccontextmanager
    async def process(self, name: str):
        """The next incarnation of a node."""
        number = self.incarnations[name] = self.incarnations[name] + 1
        host, rng = self.network.host(name), random.Random(self.rng.random())
        options = {"config": self.configs[name], "incarnation": number, "rng": rng}
        with anyio.CancelScope() as self.scopes[name]:
            async with (
                ShuffleReceiver(name, f"{name}:{PORT}", network=host, **options) as receiver,
                ShuffleSender(name, network=host, **options) as sender,
            ):
                for peer in self.configs:
                    sender.register_peer(peer, f"{peer}:{PORT}")
                self.running[name] = Process(name, number, sender, receiver)
                yield self.running[name]
        self.running.pop(name, None)
        self.notify()

    async def inject_faults(self, events) -> None:
        """Inject transient faults, and end all faults at ``FAULTS_END_S``."""
        async with anyio.create_task_group() as tasks:
            for fault in events:
                await anyio.sleep_until(fault.at_s)
                tasks.start_soon(inject_fault, self.network, fault)
        await anyio.sleep_until(FAULTS_END_S)
        self.network.calm()

    def notify(self) -> None:
        """Make :meth:`until` check its conditions."""
        self._changed.set()
        self._changed = anyio.Event()

    async def until(self, condition) -> None:
        while not condition():
            await self._changed.wait()
