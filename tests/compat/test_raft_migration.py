"""A Raft log of cluster version 1, whose fencing tokens are terms, opens and is migrated."""

from base64 import b64decode
from contextlib import AsyncExitStack, ExitStack, closing

import pytest

from laminar import Node, NodeConfig
from tests.compat.releases import release
from tests.flow.killing import KilledJob
from tests.node.voter_processes import CURRENT, VoterProcesses, wait_for
from tests.wiring import free_addr, limited

CLUSTER_VERSION_1 = "964ac68"

LEAD_ONCE = """
import ast, contextlib, sys, anyio, laminar

async def lead(node, tasks):
    async with node.lead("reports") as token:
        await node.metadata.commit({"report": b"old"})
        print(token)
        tasks.cancel_scope.cancel()

async def main():
    async with contextlib.AsyncExitStack() as stack:
        configs = [laminar.NodeConfig(**settings) for settings in ast.literal_eval(sys.argv[1])]
        nodes = [await stack.enter_async_context(laminar.Node(config)) for config in configs]
        async with anyio.create_task_group() as tasks:
            for node in nodes:
                tasks.start_soon(lead, node, tasks)

anyio.run(main)
"""


def settings_of(voters, folder):
    addresses = {name: free_addr() for name in voters}
    return [
        {
            "node": name,
            "listen": addresses[name],
            "peers": {peer: addresses[peer] for peer in voters if peer != name},
            "voters": tuple(voters),
            "replica_folder": str(folder / name),
        }
        for name in voters
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("voters", "returning"), [("a", 1), ("abc", 3), ("abc", 2)])
@limited
async def test_fencing_tokens_keep_increasing(voters, returning, tmp_path):
    settings = settings_of(voters, tmp_path)
    tokens = [int(release(CLUSTER_VERSION_1).run("-c", LEAD_ONCE, settings))]
    async with AsyncExitStack() as stack:
        configs = [NodeConfig(**each) for each in settings[:returning]]
        nodes = [await stack.enter_async_context(Node(config)) for config in configs]
        for node in [*nodes, nodes[0]]:
            async with node.lead("reports") as token:
                tokens.append(token)
        assert (await nodes[0].voters.status()).cluster_version == 2
        assert (await nodes[0].metadata.get("report")).value == b"old"
    assert tokens == sorted(set(tokens))


@pytest.mark.interop
@pytest.mark.timeout(300)
def test_a_stopped_job_moves_from_old_nodes_to_a_raft_follower(tmp_path):
    job, voters = KilledJob(tmp_path / "job", rows=200_000), VoterProcesses(tmp_path)
    (job.folder / "linger").touch()

    def run_job(name, version):
        job._environment |= version.environment
        command = job.run(1, "--node", str(tmp_path / f"{name}.toml"))
        voters.processes[name] = stack.enter_context(command)

    def claim(name):
        items = voters.get(name, "/metadata?prefix=jobs/").items()
        return {key.split("/")[-1]: b64decode(item["value"]).decode() for key, item in items}

    with closing(voters), ExitStack() as stack:
        for name in "abc":
            run_job(name, release(CLUSTER_VERSION_1))
        wait_for(lambda: any(job.folder.glob("out/*.parquet")))
        before = claim("a")
        first = before["coordinator"]
        standby, witness = sorted(set("abc") - {first})
        voters.kill("abc")
        job.wait_for_workers_to_exit()
        voters.start([first, witness])
        wait_for(lambda: voters.get(witness, "/voters"))
        (job.folder / "linger").unlink()
        run_job(standby, CURRENT)
        _, errors = voters.processes[standby].communicate(timeout=120)
        assert voters.processes[standby].returncode == 0, errors
        assert claim(witness)["coordinator"] == standby
        assert int(claim(witness)["term"]) > int(before["term"])
    assert job.difference() == (0, 0)
