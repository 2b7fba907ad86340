"""``Node.lead`` where etcd or Kubernetes is the authority."""

import anyio
import pytest

from laminar import Node, NodeConfig
from laminar.config import EtcdConfig, KubernetesConfig, MetadataConfig
from laminar.errors import NotLeaderError
from tests import etcd_server
from tests.metadata.kubernetes_server import KubernetesServer


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def etcd(tmp_path):
    server = etcd_server.EtcdServer(tmp_path)
    yield server
    server.kill()


async def check_turns(**authority):
    turns = []

    async def take_turn(node):
        async with node.lead("reports") as term:
            turns.append(term)
            async with node.lead("reports/daily"):  # its end frees no other name
                pass
            assert (await node.metadata.get("leaders/reports")).value == node.id.encode()
            turns.append(term)

    async with (
        Node(NodeConfig("a", **authority)) as a,
        Node(NodeConfig("b", **authority)) as b,
        anyio.create_task_group() as tasks,
    ):
        for node in (a, b, a):
            tasks.start_soon(take_turn, node)
    assert turns[::2] == turns[1::2] == sorted(set(turns))
    assert len(turns) == 6


async def test_leadership_is_exclusive_with_increasing_terms_in_kubernetes(tmp_path):
    async with KubernetesServer(tmp_path).running() as server:
        config = KubernetesConfig(api_server=server.url, account_folder=str(server.folder))
        await check_turns(kubernetes=config)


@pytest.mark.slow
@etcd_server.missing
async def test_leadership_is_exclusive_with_increasing_terms_in_etcd(etcd):
    await check_turns(etcd=EtcdConfig((etcd.endpoint,)))


@etcd_server.missing
@pytest.mark.slow
async def test_a_leader_that_cannot_renew_its_lease_stops(etcd):
    async def lead(node):
        async with node.lead("reports"):
            etcd.kill()
            await anyio.sleep_forever()

    limits = MetadataConfig(leader_lease_s=2)
    async with Node(NodeConfig("a", etcd=EtcdConfig((etcd.endpoint,)), metadata=limits)) as node:
        with pytest.raises(NotLeaderError, match="a is no longer the leader"):
            await lead(node)
