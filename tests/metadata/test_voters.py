"""Querying and changing the voters while the store is in use."""

import errno
import re
from contextlib import suppress

import anyio
import pytest

from laminar.config import ConsensusConfig
from laminar.errors import ConfigError, NotDurableError
from laminar.node.node import Node
from tests.metadata.test_client import running
from tests.node.clusters import config_of
from tests.wiring import eventually, limited


async def joined(node):
    await eventually(lambda: node.statistics().consensus.role != "joining")


@limited
@pytest.mark.slow
async def test_voters_are_added_and_removed(tmp_path, caplog):
    async with running(tmp_path, "abc", "x") as nodes:
        other = next(node for node in nodes if node.id == "x")
        leader = (await other.voters.status()).leader
        with pytest.raises(ConfigError, match="d has not requested to join the voters"):
            await other.voters.add("d")
        config = config_of(
            "d", other.local_addr, voters=tuple("abc"), replica_folder=tmp_path / "d"
        )
        async with Node(config) as added:
            await added.metadata.commit({"k": b"1"})
            await joined(added)
            await other.voters.add("d")
            assert set((await other.voters.status()).voters) == set("abcd")
            await other.voters.remove(leader)
            status = await other.voters.status()
            assert set(status.voters) == set("abcd") - {leader}
            assert status.leader != leader
            assert re.search(r"voter d@\w+ was added; the voters are now a, b, c, d", caplog.text)
            assert re.search(rf"voter {leader}@\w+ was removed", caplog.text)
            assert (await added.metadata.get("k")).value == b"1"
            await other.voters.remove("d")
            while (
                "d" not in (await other.voters.status()).voters
            ):  # it requests to join once it loses the leader
                with suppress(ConfigError):
                    await other.voters.add("d")


@pytest.mark.slow
@limited
async def test_a_stopping_leader_transfers_leadership(tmp_path):
    """Otherwise the followers would wait for the election timeout, a minute here."""
    slow_elections = ConsensusConfig(election_timeout_s=60.0, heartbeat_s=0.05)

    def config(name, *seeds):
        folder = tmp_path / name
        return config_of(
            name, *seeds, voters=("a",), replica_folder=folder, consensus=slow_elections
        )

    async def run_first_voter(*, task_status):
        async with Node(config("a")) as a:  # alone, it need not wait for others to elect it
            task_status.started(a)
            await leaving.wait()

    leaving = anyio.Event()
    async with anyio.create_task_group() as tasks:
        a = await tasks.start(run_first_voter)
        async with Node(config("b", a.local_addr)) as b, Node(config("c", a.local_addr)) as c:
            for node in (b, c):
                await joined(node)
                await a.voters.add(node.id)
            await eventually(lambda: b.bus.is_connected(c.id) and c.bus.is_connected(b.id))
            leaving.set()
            await eventually(lambda: b.statistics().consensus.leader in ("b", "c"))


@pytest.mark.slow
@limited
async def test_a_stopped_voter_is_named_as_down(tmp_path):
    def voter(name, *seeds):
        return Node(config_of(name, *seeds, voters=tuple("abc"), replica_folder=tmp_path / name))

    async with voter("a") as a, voter("b", a.local_addr):
        async with voter("c", a.local_addr):
            await joined(a)
            await eventually(lambda: a.statistics().consensus.down == ())
        await eventually(lambda: a.statistics().consensus.down == ("c",))


@limited
async def test_a_failed_fsync_ends_the_node(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.EIO, "Input/output error")

    async def vote():
        async with running(tmp_path, "a") as (node,):
            monkeypatch.setattr("laminar.storage.local.disk._synchronise", fail)
            await node.metadata.commit({"k": b"1"})

    with pytest.raises(NotDurableError, match="Input/output error"):
        await vote()
