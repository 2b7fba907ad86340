"""Whole nodes with a job, in virtual time, on a network and with a store in memory."""

import random
from functools import partial

import anyio

from laminar.checkpoint.job import Job
from laminar.config import JobConfig, ShuffleConfig
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.testing.faulty_store import FaultyStore
from laminar.testing.simulation import simulate
from tests.checkpoint.sums import Outcome, Sums
from tests.job_simulation.world import repeatable

NAMES = ["a", "b", "c"]
ALL = [*NAMES, "supervisor"]
CONFIG = JobConfig(checkpoint_every_s=0.1, start_timeout_s=2.0)


class Cluster:
    """Nodes with one job; ``raised`` maps each to the exception of its run, or None."""

    def __init__(self, simulation):
        self.network = simulation.network
        self.store = FaultyStore(random.Random(0))
        self.shuffle = ShuffleConfig()
        self.outcome = Outcome()
        self.raised = {}
        self.jobs = {}
        self.scopes = {}

    def work(self, name, rows=100):
        return Sums(name, self.outcome, rows, pause_s=0.02)

    async def run(
        self, name, work=None, *, nodes=NAMES, store=None, config=CONFIG, linger_s=0.0, **settings
    ):
        """Run one incarnation of a node."""
        peers = {other: f"{other}:1" for other in ALL if other != name}
        with anyio.CancelScope() as self.scopes[name]:
            async with Node(
                NodeConfig(name, f"{name}:1", peers=peers, shuffle=self.shuffle),
                network=self.network.host(name),
            ) as node:
                job = self.jobs[name] = Job(
                    node, "sums", nodes, store=store or self.store, config=config, **settings
                )
                self.raised[name] = None
                try:
                    await job.run(work)
                except Exception as error:  # noqa: BLE001 - the test checks it
                    self.raised[name] = error
                    await anyio.sleep(linger_s)

    async def run_all(self, works=None, **settings):
        async with anyio.create_task_group() as tasks:
            for name in NAMES:
                work = (works or {}).get(name) or self.work(name)
                tasks.start_soon(partial(self.run, name, work, **settings))

    def damage(self, which):
        """Truncate the newest object whose name has ``which`` in it."""
        name = [each for each in self.store.names() if which in each][-1]
        self.store._objects[name] = self.store._objects[name][:-3]
        return name


def scenario(function):
    """Run ``function`` with a cluster, in virtual time."""

    def test():
        async def run(simulation):
            await function(Cluster(simulation))

        with repeatable(1, 0.001):
            simulate(1, run, limit_s=300)

    test.__name__, test.__doc__ = function.__name__, function.__doc__
    return test
