"""The admin server's read-only routes, on real nodes."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

import anyio
import pytest
from prometheus_client.parser import text_string_to_metric_families

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.cluster.memory import InMemoryKv
from laminar.errors import NodeIdTakenError
from laminar.node.node import Node
from laminar.wire.messages import Data
from tests.admin.clients import admin_of, config_of, get_error, get_json, served_node
from tests.wiring import eventually, limited, numbered


@limited
async def test_index_lists_the_routes():
    async with served_node() as (_, client), client.get("/") as response:
        text = await response.text()
        assert (response.status, response.content_type) == (200, "text/plain")
        assert "node a" in text
        for path in ("/healthz", "/readyz", "/members", "/statistics", "/metrics", "/kv"):
            assert f"GET {path}" in text


@limited
async def test_a_node_that_runs_is_healthy():
    async with served_node() as (node, client):
        assert await get_json(client, "/healthz") == {"node": "a", "addr": node.local_addr}
        async with client.head("/healthz") as response:
            assert response.status == 200


@limited
async def test_stopped_node_returns_503():
    node = Node(config_of("a"))
    async with admin_of(node) as (_, client):
        for path in ("/healthz", "/readyz", "/members", "/statistics", "/metrics", "/kv"):
            assert "async with" in await get_error(client, path, 503)
        async with node:
            await get_json(client, "/healthz")


@pytest.mark.slow
@limited
async def test_node_that_lost_its_id_reports_the_error():
    async with Node(config_of("seed")) as seed:
        first = Node(config_of("a", seed.local_addr))
        async with admin_of(first) as (_, client):
            with pytest.raises(NodeIdTakenError):
                async with first:
                    # Earlier, it might take the other node for its own previous incarnation.
                    await eventually(lambda: first.statistics().discovery.gossip.rounds > 30)
                    async with Node(config_of("a", seed.local_addr)):
                        await anyio.sleep_forever()
            for path in ("/healthz", "/readyz"):
                assert await get_error(client, path, 503) == str(first.error)


@limited
async def test_readiness_requires_enough_reachable_members():
    async with served_node() as (node, client):
        alone = {"min_members": 1, "ready": ["a"], "missing": {}}
        await node.ready(1)
        assert await get_json(client, "/readyz") == alone
        assert await get_json(client, "/readyz?min_members=2", 503) == {
            "error": "1 of 2 members are alive and reachable",
            **alone,
            "min_members": 2,
        }
        async with Node(config_of("b", node.local_addr)) as b:
            await node.ready(2)
            assert (await get_json(client, "/readyz?min_members=2"))["ready"] == ["a", "b"]
            await b.kv.delete(SHUFFLE_ADDR_KEY)
            await eventually_missing(client, {"b": f"has not published {SHUFFLE_ADDR_KEY}"})
        await eventually_missing(client, {"b": "left"})


async def eventually_missing(client, missing):
    while (await get_json(client, "/readyz"))["missing"] != missing:
        pass


@limited
async def test_members_route_lists_all_members():
    async with served_node() as (node, client), Node(config_of("b", node.local_addr)) as b:
        await node.ready(2)
        response = await get_json(client, "/members")
        assert response["node"] == "a"
        mine, other = response["members"]
        assert (mine["node"], mine["state"], mine["addr"]) == ("a", "alive", node.local_addr)
        assert other == {
            "node": "b",
            "incarnation": b.members()["b"].incarnation,
            "state": "alive",
            "addr": b.local_addr,
            "gone_at": None,
        }


@limited
async def test_statistics_route_returns_the_snapshot():
    async with served_node() as (node, client), Node(config_of("b", node.local_addr)) as b:
        await node.ready(2)
        await node.sender.send_to("b", Data(numbered(0, 10), "orders"))
        await node.sender.flush()
        response = await get_json(client, "/statistics")
        assert (response["node"], response["addr"]) == ("a", node.local_addr)
        assert response["members"]["b"]["state"] == "alive"
        channel = response["sender"]["peers"]["b"]["channels"]["orders"]
        assert (channel["frames"], channel["batches"]) == (1, 1)
        assert response["discovery"]["gossip"]["members"]["alive"] == 2
        await b.receiver.recv()


@limited
async def test_metrics_in_both_formats():
    async with served_node() as (node, client), Node(config_of("b", node.local_addr)) as b:
        await node.ready(2)
        await node.sender.send_to("b", Data(numbered(0, 10), "orders"))
        await node.sender.flush()
        async with client.get("/metrics") as response:
            assert response.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            families = text_string_to_metric_families(await response.text())
            found = {sample.name: sample for family in families for sample in family.samples}
        sent = found["laminar_shuffle_sent_batches_total"]
        assert (sent.labels, sent.value) == ({"peer": "b", "channel": "orders"}, 1)
        assert found["process_open_fds"].value > 0
        open_metrics = {"Accept": "application/openmetrics-text; version=1.0.0"}
        async with client.get("/metrics", headers=open_metrics) as response:
            assert response.content_type == "application/openmetrics-text"
            assert (await response.text()).endswith("# EOF\n")
        await b.receiver.recv()


@limited
async def test_kv_route_returns_published_keys():
    async with served_node() as (node, client):
        await node.kv.write("rack", "7")
        await node.kv.write("a/b c", "slashed")
        everything = await get_json(client, "/kv")
        assert everything == {
            "a": {SHUFFLE_ADDR_KEY: node.local_addr, "rack": "7", "a/b c": "slashed"}
        }
        assert await get_json(client, "/kv", params={"prefix": "ra"}) == {"a": {"rack": "7"}}
        assert await get_json(client, "/kv?prefix=nothing") == {}
        assert await get_json(client, "/kv/a/rack") == {"node": "a", "key": "rack", "value": "7"}
        assert (await get_json(client, "/kv/a/a/b%20c"))["value"] == "slashed"
        assert await get_error(client, "/kv/a/color", 404) == "node a has no key 'color'"


@limited
async def test_missing_key_error_describes_the_node():
    async with (
        Node(config_of("a")) as a,
        admin_of(a) as (_, client),
        Node(config_of("b", a.local_addr)),
    ):
        async with Node(config_of("c", a.local_addr)):
            await a.ready(3)
            assert await get_error(client, "/kv/c/rack", 404) == "node c has no key 'rack'"
            error = await get_error(client, "/kv/d/rack", 404)
            assert error == "unknown node d; known nodes: a, b, c"
        await eventually(lambda: a.members()["c"].state is MemberState.LEFT)
        error = await get_error(client, "/kv/c/rack", 404)
        assert error == "node c has left, and its keys were removed"


@limited
async def test_unknown_node_error_truncates_the_node_list():
    kv = InMemoryKv("a")
    for number in range(20):
        await kv.for_node(f"n{number:02}").write("rack", "7")
    async with served_node(kv=kv) as (_, client):
        error = await get_error(client, "/kv/x/rack", 404)
        assert error.startswith("unknown node x; known nodes: a, n00, n01")
        assert error.endswith(", n08 and 11 more")


@limited
async def test_invalid_requests_get_explanatory_errors():
    async with served_node() as (_, client):
        assert (
            await get_error(client, "/nowhere", 404) == "no route /nowhere; GET / lists the routes"
        )
        assert "has no parameters" in await get_error(client, "/healthz?verbose")
        assert "expected watch" in await get_error(client, "/members?watched")
        assert "expected prefix and watch" in await get_error(client, "/kv?suffix=x")
        assert "'prefix' has several values" in await get_error(client, "/kv?prefix=a&prefix=b")
        assert await get_error(client, "/kv?watch=maybe") == "watch must be 0 or 1, got 'maybe'"
        for count in ("-1", "1e3", "", "٣", "9" * 19):
            assert "must be a number" in await get_error(
                client, "/readyz", params={"min_members": count}
            )
        assert "printable ASCII" in await get_error(client, "/kv/%C3%A9/key")
        async with client.post("/members") as response:
            assert (response.status, response.headers["Allow"]) == (405, "GET")
            assert "error" in await response.json()
        async with client.get("/healthz", headers={"X-Long": "x" * 9000}) as response:
            assert response.status == 400
