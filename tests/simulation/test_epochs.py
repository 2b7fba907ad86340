"""A job that starts a new epoch after each failure, on a faulty network.

Nodes abort epochs, and one is killed and restarts in the first epoch. No data crosses epochs, no
node hangs, and no state of finished epochs leaks.
"""

import random
from contextlib import suppress

import anyio
import pyarrow as pa
import pytest

from laminar.config import ShuffleConfig
from laminar.errors import LaminarError
from laminar.partition.keyless_partitioners import BroadcastPartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.inbound.epoch_table import EpochTable
from laminar.shuffle.outbound.channel_table import ChannelTable
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.faults import Faults
from laminar.testing.simulation import SimulationHungError, simulate
from laminar.wire.messages import Data
from tests.simulation.test_planted_bugs import plant

NODES = ("a", "b", "c")
CONFIG = ShuffleConfig(
    window_bytes=2000, target_frame_bytes=500, coalesce_bytes=1, reconnect_timeout_s=20
)
STABLE_EPOCH = 6
"""No node aborts this epoch or a later one."""


def rows_in(epoch):
    """Even epochs have so few rows that only a waiting consumer can notice an abort."""
    return 20 if epoch % 2 else 1


class Job:
    def __init__(self, simulation):
        self.simulation = simulation
        self.rng = random.Random(simulation.rng.random())
        self.addresses = {}
        self.completed = dict.fromkeys(NODES, 0)
        self.bound, self.done = anyio.Event(), anyio.Event()
        self.incarnations = dict.fromkeys(NODES, 0)
        self.scopes = {}

    async def run(self):
        async with anyio.create_task_group() as tasks:
            for name in NODES:
                tasks.start_soon(self.node, name)

    async def node(self, name):
        """Run all incarnations of a node; node b is killed once."""
        if name == "b":
            with anyio.move_on_after(self.rng.uniform(0, 2)):
                await self.run_incarnation(name)
            self.simulation.network.host(name).crash()
        await self.run_incarnation(name)

    async def run_incarnation(self, name):
        self.incarnations[name] += 1
        how = {"config": CONFIG, "network": self.simulation.network.host(name)}
        how["incarnation"] = self.incarnations[name]
        addr = self.addresses.get(name, f"{name}:0")
        async with (
            ShuffleReceiver.bind(name, addr, rng=self.rng, **how) as receiver,
            ShuffleSender(name, rng=self.rng, **how) as sender,
        ):
            self.addresses[name] = receiver.local_addr
            if len(self.addresses) == len(NODES):
                self.bound.set()
            await self.bound.wait()
            for peer, addr in self.addresses.items():
                sender.register_peer(peer, addr)
            epoch, self.scopes[name] = 0, anyio.CancelScope()
            while not self.done.is_set():
                epoch += 1
                exchange = Exchange(
                    "x",
                    sender=sender,
                    receiver=receiver,
                    partitioner=BroadcastPartitioner(NODES),
                    epoch=epoch,
                )
                with suppress(LaminarError, BaseExceptionGroup), self.scopes[name]:
                    async with exchange:
                        if await self.participate(exchange, name):
                            self.completed[name] = epoch
                if min(self.completed.values()) >= STABLE_EPOCH:
                    self.done.set()
                    for scope in self.scopes.values():  # some may be in a later epoch already
                        scope.cancel()
                self.scopes[name] = anyio.CancelScope()
            await anyio.sleep(60)
            ends = sender.statistics(), receiver.statistics()
            assert not [peer for end in ends for peer in end.peers.values() if peer.channels]

    async def participate(self, exchange, name):
        """Run one epoch; return whether all its rows were received."""
        leaves = exchange.epoch < STABLE_EPOCH and self.rng.random() < 0.4
        seen = []
        with anyio.move_on_after(self.rng.random() if leaves else float("inf")) as scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.send, exchange, name)
                async for _, message in exchange:
                    if isinstance(message, Data):
                        seen += message.batch.to_pylist()
        if scope.cancelled_caught:
            return False
        assert {row["epoch"] for row in seen} == {exchange.epoch}
        assert len(seen) == rows_in(exchange.epoch) * len(NODES)
        return True

    async def send(self, exchange, name):
        for number in range(rows_in(exchange.epoch)):
            await exchange.send(
                pa.record_batch({"epoch": [exchange.epoch], "from": [name], "number": [number]})
            )
        await exchange.end()


def run_seed(seed):
    faults = Faults(delay_s=0.001, jitter_s=0.01, reset=0.5, reset_bytes_max=3000, refused=0.2)
    return simulate(seed, lambda simulation: Job(simulation).run(), faults=faults, limit_s=500)


def run_seeds(count):
    for seed in range(count):
        run_seed(seed)


def test_epochs_never_mix_and_no_node_hangs():
    run_seeds(3)


BUGS = {
    "a finished epoch still accepts data": (
        EpochTable.stale_reason,
        "name, epoch = split_epoch(channel)",
        'return ""',
    ),
    "an aborted channel is not reset": (
        ChannelTable._reset,
        "if channel.known:",
        "if False:",
    ),
}


@pytest.mark.parametrize("patch", BUGS.values(), ids=BUGS.keys())
@pytest.mark.slow
def test_a_planted_bug_is_found(monkeypatch, patch):
    plant(monkeypatch, *patch)
    with pytest.raises((BaseExceptionGroup, SimulationHungError)):
        run_seeds(20)
