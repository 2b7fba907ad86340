"""The admin server's listener, host check and lifecycle, over real sockets."""

import socket
from contextlib import suppress
from dataclasses import replace

import aiohttp
import anyio
import pytest

from laminar.admin.client import AdminClient
from laminar.admin.server import Admin
from laminar.config import AdminConfig
from laminar.errors import AdminRefusedError, ClosedError, ConfigError, StreamBrokenError
from laminar.net.address import parse_addr
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from tests.admin.clients import bearer, config_of, get_error, get_json, read_event, served_node
from tests.conftest import BACKENDS
from tests.wiring import free_addr, limited


@limited
@pytest.mark.parametrize(
    "host", ["evil.example", "127.0.0.1.evil.example", "localhost.evil:80", "10.0.0.1", ""]
)
async def test_dns_rebinding_is_refused(host):
    async with served_node() as (_, client):
        error = await get_error(client, "/members", 403, headers={"Host": host})
        assert "Host header" in error


@limited
@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:7947", "127.9.9.9:1", "[::1]:80"])
async def test_loopback_host_headers_are_accepted(host):
    async with served_node() as (_, client):
        await get_json(client, "/healthz", headers={"Host": host})


@limited
async def test_non_loopback_listener_requires_allow_remote():
    node = Node(config_of("a"))
    with pytest.raises(ConfigError, match="allow_remote"):
        async with Admin(node, "0.0.0.0:0"):
            pass
    async with Admin(node, "0.0.0.0:0", config=AdminConfig(allow_remote=True)) as admin, node:
        _, port = parse_addr(admin.local_addr)
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client:
            await get_json(client, "/healthz", headers={"Host": "a.example:7947"})


@limited
async def test_node_starts_the_configured_admin_server():
    """An embedded node starts its own admin server."""
    config = replace(config_of("a"), admin="0.0.0.0:0")
    with pytest.raises(ConfigError, match="allow_remote"):
        async with Node(config):
            pass
    config = replace(config, admin_server=AdminConfig(allow_remote=True))
    async with Node(config) as node:
        _, port = parse_addr(node.admin_addr)
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client:
            (member,) = (await get_json(client, "/members", headers=bearer(node.admin_url)))[
                "members"
            ]
            assert member["node"] == "a"
            async with client.get("/metrics") as response:
                assert 'laminar_node_info{cluster="laminar",node="a"' in await response.text()
    with pytest.raises(aiohttp.ClientConnectionError):
        async with aiohttp.request("GET", f"http://127.0.0.1:{port}/healthz"):
            pass


@limited
async def test_address_in_use_is_an_error():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        sock.listen()
        with pytest.raises(StreamBrokenError, match="cannot listen"):
            async with Admin(Node(config_of("a")), f"127.0.0.1:{sock.getsockname()[1]}"):
                pass


async def test_invalid_address_is_refused():
    with pytest.raises(ConfigError, match="address"):
        Admin(Node(config_of("a")), "7947")


@limited
async def test_server_is_entered_once_and_listens_only_inside_its_block():
    admin = Admin(Node(config_of("a")), free_addr())
    with pytest.raises(ClosedError):
        admin.local_addr  # noqa: B018
    async with admin:
        assert admin.local_addr
    with pytest.raises(ClosedError, match="once"):
        await admin.__aenter__()


@pytest.mark.parametrize("anyio_backend", [BACKENDS["trio"]], ids=["trio"])
async def test_trio_is_refused():
    with pytest.raises(ConfigError, match="asyncio only"):
        await Admin(Node(config_of("a")), "127.0.0.1:0").__aenter__()


@limited
async def test_closing_ends_watch_streams():
    async with Node(config_of("a")) as node:
        client = aiohttp.ClientSession()
        async with Admin(node, "127.0.0.1:0") as admin:
            addr = admin.local_addr
            response = await client.get(f"http://{addr}/members?watch", headers=bearer(admin.url))
            assert (await read_event(response))["node"] == "a"
            began = anyio.current_time()
        assert anyio.current_time() - began < AdminConfig().close_timeout_s
        assert await response.content.readline() == b""
        with pytest.raises(aiohttp.ClientConnectionError):
            await client.get(f"http://{addr}/healthz")
        await client.close()


@limited
async def test_connections_are_limited():
    async with served_node(AdminConfig(connections_max=1)) as (_, client):
        await get_json(client, "/healthz")  # and the connection is kept
        async with aiohttp.ClientSession(client._base_url) as other:
            error = await get_error(other, "/healthz", 503)
            assert error == "too many connections"
        await get_json(client, "/healthz")


@limited
async def test_server_can_be_cancelled_while_serving():
    async with Node(config_of("a")) as node, aiohttp.ClientSession() as client:
        with anyio.CancelScope() as scope:
            async with Admin(node, "127.0.0.1:0") as admin:
                url = f"http://{admin.local_addr}"
                response = await client.get(f"{url}/members?watch", headers=bearer(admin.url))
                await read_event(response)
                await get_json(client, f"{url}/healthz")  # and the connection is kept
                scope.cancel()
                await anyio.sleep_forever()
        assert await response.content.readline() == b""
        with pytest.raises(aiohttp.ClientConnectionError):
            await client.get(f"{url}/healthz")


@limited
async def test_the_server_applies_its_request_size_limit():
    limits = AdminConfig(request_bytes_max=10)
    async with Node(NodeConfig("a", admin="127.0.0.1:0", admin_server=limits)) as node:
        async with AdminClient(node.admin_addr) as client:
            with pytest.raises(AdminRefusedError) as caught:
                await client.change("PUT", "/metadata/k", bytes(11))
        assert caught.value.status == 413


@limited
async def test_the_server_closes_an_idle_connection():
    limits, reply = AdminConfig(idle_timeout_s=0.05), b""
    async with Node(NodeConfig("a", admin="127.0.0.1:0", admin_server=limits)) as node:
        host, port = node.admin_addr.split(":")
        while not reply:  # the timeout starts on accept, so it can expire before the request
            with suppress(anyio.BrokenResourceError):
                async with await anyio.connect_tcp(host, int(port)) as stream:
                    await stream.send(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    reply = b"".join([chunk async for chunk in stream])
    assert b" 200 " in reply
