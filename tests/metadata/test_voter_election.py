"""``Node.lead`` and leases on the voters' store, in virtual time."""

from contextlib import AsyncExitStack

import anyio
import pytest

from laminar.errors import LeaseLostError
from laminar.flow.control.job_claim import JobClaim
from laminar.metadata.lease_holder import holding
from tests.metadata.election_simulation import NODES, node_on, run, run_seed
from tests.seeds import seeds


def on_cluster(check):
    async def scenario(simulation):
        async with AsyncExitStack() as stack:
            hosts = map(simulation.network.host, NODES)
            nodes = [await stack.enter_async_context(node_on(host)) for host in hosts]
            await check(nodes, simulation.network)

    run(1, scenario)


def test_every_node_can_lead_and_each_grant_has_a_higher_token():
    tokens = []

    async def check(nodes, _):
        for node in [*nodes, nodes[-1]]:
            async with node.lead("reports") as token:
                tokens.append(token)

    on_cluster(check)
    assert len(tokens) == 5
    assert tokens == sorted(set(tokens))


def test_no_node_leads_until_the_log_is_migrated(monkeypatch, caplog):
    async def check(nodes, _):
        with anyio.move_on_after(10):
            async with nodes[0].lead("reports"):
                pytest.fail("a leader of an earlier release could follow with a lower token")
        assert "a is waiting to lead 'reports': the Raft log of Laminar 0.1.0" in caplog.text
        monkeypatch.undo()
        async with nodes[0].lead("reports"):
            assert (await nodes[0].voters.status()).cluster_version == 2

    monkeypatch.setattr("laminar.consensus.lifecycle.CLUSTER_VERSION", 1)
    on_cluster(check)


def test_witness_voters_do_not_block_a_job():
    async def check(nodes, _):
        claim = JobClaim(nodes[-1], "sums")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(claim.campaign)
            await claim.wait_held()
            assert (await nodes[0].metadata.get("jobs/sums/coordinator")).value == b"x"
            tasks.cancel_scope.cancel()

    on_cluster(check)


@pytest.mark.slow
@pytest.mark.parametrize("elapsed_s", [0.1, 0.5, 0.9])
def test_leadership_survives_the_loss_of_the_raft_leader(elapsed_s):
    async def check(nodes, network):
        node = nodes[-1]
        leader = (await node.voters.status()).leader
        async with node.lead("reports") as token:
            await anyio.sleep(elapsed_s)
            for other in NODES:
                network.cut(leader, other)
            await anyio.sleep(6)
            assert (await node.metadata.get("leaders/reports")).revision == token

    on_cluster(check)


@pytest.mark.slow
@pytest.mark.parametrize("outage", [False, True])
def test_a_standby_reports_an_outage_and_leads_afterwards(outage, caplog):
    tokens = []

    async def stand_by(node):
        async with node.lead("reports") as token:
            tokens.append(token)

    async def check(nodes, network):
        async with anyio.create_task_group() as tasks, nodes[0].lead("reports") as token:
            tokens.append(token)
            tasks.start_soon(stand_by, nodes[-1])
            await anyio.sleep(1)
            for voter in "abc" * outage:
                network.cut("x", voter)
            await anyio.sleep(25)
            for voter in "abc" * outage:
                network.heal("x", voter)
            assert tokens == [token]

    on_cluster(check)
    assert tokens[0] < tokens[1]
    warning = "x is waiting to lead 'reports': the metadata store did not respond"
    assert (warning in caplog.text) == outage


def test_the_loss_of_another_lease_is_not_reported_as_lost_leadership():
    async def check(nodes, _):
        with pytest.raises(LeaseLostError):
            async with nodes[0].lead("reports"):
                await nodes[0].metadata.commit({"k": b""}, lease=999)

    on_cluster(check)


@pytest.mark.slow
@pytest.mark.parametrize("wait_s", [1, 2.5, 5])
def test_a_lease_that_waited_for_a_leader_is_kept(wait_s):
    async def check(nodes, network):
        async def heal():
            await anyio.sleep(wait_s)
            for voter in "abc":
                network.heal("x", voter)

        store = nodes[-1].metadata
        await store.get("k")
        for voter in "abc":
            network.cut("x", voter)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(heal)
            async with store.lease(3) as lease:
                await store.commit({"k": b"1"}, lease=lease)
                await anyio.sleep(5)
                assert (await store.get("k")).value == b"1"

    on_cluster(check)


@seeds(2, 60)
@pytest.mark.slow
def test_mutual_exclusion_and_token_order_under_faults(seed):
    assert run_seed(seed).violations == []


def holding_too_long(lease, duration_s, since, *rest):
    return holding(lease, duration_s, since + duration_s, *rest)


@pytest.mark.nightly
def test_the_simulation_finds_a_planted_bug(monkeypatch):
    monkeypatch.setattr("laminar.metadata.client.holding", holding_too_long)
    assert any("overlap" in found for seed in range(30) for found in run_seed(seed).violations)
