"""The voters' metadata store, used from voters and from other nodes."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from laminar.config import ConsensusConfig
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.testing.metadata import check_metadata
from laminar.testing.simulation import simulate
from tests.job_simulation.world import repeatable
from tests.node.clusters import cluster

QUICK = ConsensusConfig(election_timeout_s=0.5, heartbeat_s=0.05)


@asynccontextmanager
async def running(folder, voters, others=()):
    """Running nodes, with the leader last."""
    names = [*voters, *others]

    def settings(name):
        folders = {"replica_folder": str(folder / name)} if name in voters else {}
        return {"voters": tuple(voters), "consensus": QUICK, **folders}

    async with cluster(*names, settings_of=settings) as nodes:
        leader = (await nodes[0].voters.status()).leader
        yield sorted(nodes, key=lambda node: node.id == leader)


@pytest.mark.slow
async def test_contract(tmp_path):
    """Through a follower and a non-voter."""
    async with running(tmp_path, "abc", "x") as nodes:
        follower, *_ = nodes
        other = next(node for node in nodes if node.id == "x")

        @asynccontextmanager
        async def stores():
            for key in await other.metadata.scan():
                await other.metadata.commit({key: None})
            yield follower.metadata, other.metadata

        await check_metadata(stores)


@pytest.mark.slow
def test_a_lease_survives_a_leader_partition_longer_than_its_duration(tmp_path, monkeypatch):
    """Neither the new leader, which saw no earlier renewal, nor the old one expires it."""
    names, duration_s = "abc", 6

    async def write(log):  # virtual time does not wait for the disk's thread
        while True:
            await anyio.sleep(0.1)
            if log._writes:
                log._written(log._take_writes()[-1].number)

    def voter(name, network):
        peers = {other: f"{other}:1" for other in names if other != name}
        settings = {"peers": peers, "voters": tuple(names), "replica_folder": tmp_path / name}
        return Node(NodeConfig(name, f"{name}:1", **settings), network=network.host(name))

    async def scenario(simulation):
        network = simulation.network
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(voter(name, network)) for name in names]
            leader = (await nodes[0].voters.status()).leader
            holder, other = (node for node in nodes if node.id != leader)
            async with holder.metadata.lease(duration_s) as lease:
                await holder.metadata.commit({"k": b"1"}, lease=lease)
                await anyio.sleep(duration_s + 1)
                for change in (network.cut, network.heal):
                    change(leader, holder.id)
                    change(leader, other.id)
                    await anyio.sleep(2 * duration_s)
                    assert (await other.voters.status()).leader != leader
                for node in nodes:
                    assert (await node.metadata.get("k")).value == b"1"

    monkeypatch.setattr(ReplicatedLog, "_write", write)
    with repeatable(1, 0.001):
        simulate(1, scenario, limit_s=100)
