"""Whole nodes compete for leadership in virtual time, through faults.

python -m tests.metadata.election_simulation FIRST END
"""

import logging
import random
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from functools import cache
from unittest.mock import patch

import anyio

from laminar import Node, NodeConfig
from laminar.config import ConsensusConfig
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.errors import NotLeaderError
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.consensus_simulation.disk import SimulatedDisk
from tests.job_simulation.world import repeatable

VOTERS = ("a", "b", "c")
NODES = (*VOTERS, "x")
CONSENSUS = ConsensusConfig(heartbeat_s=0.4, compact_bytes=1024, entries_kept_max=4)


class Disk(SimulatedDisk):
    def close(self):
        self.lose_power()


async def write(log):
    """Replaces the writer thread, which virtual time does not wait for."""
    pending = anyio.Semaphore(0)
    log._gathered.notify = pending.release
    while True:
        if log._writes:
            await anyio.sleep(0.005)
            writes = log._take_writes()
            log._storage.save(writes)
            log._written(writes[-1].number)
        await pending.acquire()


def run(seed, scenario):
    disk = cache(lambda name: Disk(random.Random(seed), name))
    with (
        repeatable(seed, 0.001),
        patch.object(ReplicatedLog, "_write", write),
        patch("laminar.consensus.replicated_log.FolderDisk", disk),
    ):
        faults = Faults(jitter_s=random.Random(seed).choice([0, 0.02, 0.1]))
        return simulate(seed, scenario, faults=faults, limit_s=300, turns_max=10**6).result


def node_on(host):
    name = host.name
    config = NodeConfig(
        name,
        f"{name}:1",
        peers={other: f"{other}:1" for other in NODES if other != name},
        voters=VOTERS,
        replica_folder=name if name in VOTERS else None,
        consensus=CONSENSUS,
    )
    return Node(config, network=host)


class World:
    def __init__(self, simulation):
        self.rng, self.network = simulation.rng, simulation.network
        self.hosts, self.scopes, self.nodes = {}, {}, {}
        self.holder, self.last_token = None, 0
        self.violations, self.counts = [], Counter()

    @contextmanager
    def granted(self, name, token):
        """Check the invariants."""
        if self.holder is not None:
            self.violations.append(f"overlap: {name} and {self.holder}")
        if token <= self.last_token:
            self.violations.append(f"token order: {token} of {name} after {self.last_token}")
        self.counts["grants"] += 1
        self.holder, self.last_token = name, token
        try:
            yield
        finally:
            self.holder = None

    async def run_node(self, name):
        while True:
            self.hosts[name] = self.network.host(name)
            async with node_on(self.hosts[name]) as node:
                self.nodes[name] = node
                with anyio.CancelScope() as self.scopes[name]:
                    await self.campaign(name, node)
            await anyio.sleep(self.rng.uniform(0, 2))

    async def campaign(self, name, node):
        while True:
            with suppress(NotLeaderError):
                async with node.lead("reports") as token:
                    with self.granted(name, token):
                        await anyio.sleep(self.rng.choice([0.1, 1, 15]))

    async def inject_fault(self):
        fault = self.rng.choice(["partition", "one way", "reset", "crash", "restart", "pause"])
        leader = self.nodes["a"].statistics().consensus.leader
        victim = self.rng.choice([self.holder, leader, None]) or self.rng.choice(NODES)
        host, others = self.hosts[victim], [name for name in NODES if name != victim]
        self.counts[fault] += 1
        for other in others:
            if fault in ("partition", "crash"):
                self.network.cut(victim, other)
            elif fault == "one way":
                self.network.cut(*self.rng.sample([victim, other], 2), one_way=True)
            if fault in ("reset", "crash"):
                self.network.reset_connections(victim, other)
        if fault in ("crash", "restart"):
            self.scopes[victim].cancel()
        elif fault == "pause":
            host.pause()
        await anyio.sleep(self.rng.uniform(0.5, 8))
        host.resume()
        for other in others:
            self.network.heal(victim, other)
            self.network.heal(other, victim)

    async def run(self):
        async with anyio.create_task_group() as tasks:
            for name in NODES:
                tasks.start_soon(self.run_node, name)
            await anyio.sleep(4)
            for _ in range(5):
                await self.inject_fault()
                await anyio.sleep(self.rng.uniform(0, 3))
            before = self.counts["grants"]
            while self.counts["grants"] == before and not self.violations:  # noqa: ASYNC110
                await anyio.sleep(1)  # liveness: the simulation fails at its time limit
            tasks.cancel_scope.cancel()
        return self


def run_seed(seed):
    return run(seed, lambda simulation: World(simulation).run())


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    counts = Counter()
    for seed in range(*map(int, sys.argv[1:])):
        world = run_seed(seed)
        assert not world.violations, (seed, world.violations)
        counts += world.counts
    sys.stdout.write(f"{dict(counts)}\n")
