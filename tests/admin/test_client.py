"""The admin client against real nodes and foreign servers."""

from contextlib import asynccontextmanager

import anyio
import pytest

from laminar.admin import client as module
from laminar.admin.client import AdminClient
from laminar.admin.server import Admin
from laminar.config import GossipConfig
from laminar.errors import (
    AdminRefusedError,
    ClosedError,
    ConfigError,
    PeerLostError,
    PeerUnreachableError,
    ProtocolError,
)
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from tests.wiring import free_addr, limited, silent_listener

QUICK = GossipConfig(interval_s=0.02)


@asynccontextmanager
async def served_node():
    async with (
        Node(NodeConfig("a", gossip=QUICK)) as node,
        Admin(node, "127.0.0.1:0") as admin,
        AdminClient(admin.local_addr) as client,
    ):
        yield node, admin, client


@asynccontextmanager
async def canned_server(*responses):
    """A client of a server that sends these bytes for any request, and disconnects."""
    left = list(responses)

    async def serve(stream):
        async with stream:
            await stream.receive()
            await stream.send(left.pop(0))

    async with (
        await anyio.create_tcp_listener(local_host="127.0.0.1") as listener,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(listener.serve, serve)
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        async with AdminClient(f"127.0.0.1:{port}") as client:
            yield client
        tasks.cancel_scope.cancel()


def http(body, status="200 OK", length=None):
    size = len(body) if length is None else length
    return f"HTTP/1.1 {status}\r\nContent-Length: {size}\r\n\r\n".encode() + body


@limited
async def test_get_returns_the_decoded_json():
    async with served_node() as (node, _, client):
        assert (await client.get("/healthz"))["addr"] == node.local_addr
        assert set(await client.get("/kv", prefix="shuffle:")) == {"a"}


@limited
async def test_watch_yields_changes_and_can_be_closed():
    async with served_node() as (node, _, client):
        async with client.watch("/kv", prefix="k", watch="1") as events:
            await node.kv.write("k", "v")
            assert await anext(events) == {"node": "a", "key": "k", "value": "v"}
            await node.kv.delete("k")
            assert (await anext(events))["value"] is None
        assert await client.get("/kv", prefix="k") == {}


@limited
async def test_watch_skips_heartbeats():
    async with canned_server(http(b'\n\n{"a":1}\n\n')) as client, client.watch("/kv") as events:
        assert [event async for event in events] == [{"a": 1}]


@limited
async def test_a_refusal_has_the_reason_and_the_status():
    async with served_node() as (_, _, client):
        with pytest.raises(AdminRefusedError, match="node a has no key 'k'") as raised:
            await client.get("/kv/a/k")
        assert raised.value.status == 404


@limited
async def test_refused_connection_raises_unreachable():
    async with AdminClient(free_addr()) as client:
        with pytest.raises(PeerUnreachableError, match="is `laminar node` running there"):
            await client.get("/members")


@limited
async def test_silent_server_times_out(monkeypatch):
    monkeypatch.setattr(module, "ANSWER_TIMEOUT_S", 0.05)
    with silent_listener() as addr:
        async with AdminClient(addr) as client:
            with pytest.raises(PeerLostError, match="has not responded"):
                await client.get("/members")


@limited
@pytest.mark.parametrize(
    "response",
    [
        b"SSH-2.0-OpenSSH_9.6\r\n",
        http(b"<html>"),
        http(b"<html>", "404 Not Found"),
        http(b"[1]", "500 Internal Server Error"),
        http(b"", "302 Found"),
    ],
)
async def test_foreign_server_is_a_protocol_error(response):
    async with canned_server(response) as client:
        with pytest.raises(ProtocolError, match="not from a Laminar admin server") as raised:
            await client.get("/members")
        assert "\n" not in str(raised.value)


@limited
async def test_truncated_response_raises_peer_lost():
    async with canned_server(http(b"[", length=9)) as client:
        with pytest.raises(PeerLostError, match="closed the connection"):
            await client.get("/members")


@limited
async def test_oversized_response_is_refused(monkeypatch):
    monkeypatch.setattr(module, "ANSWER_BYTES_MAX", 100)
    async with canned_server(http(b'"' + b"x" * 200 + b'"')) as client:
        with pytest.raises(ProtocolError, match="exceeds 100 bytes"):
            await client.get("/members")


@limited
async def test_unterminated_line_is_refused(monkeypatch):
    monkeypatch.setattr(module, "LINE_BYTES_MAX", 1000)
    async with canned_server(http(b"x" * 100_000)) as client, client.watch("/kv") as events:
        with pytest.raises(ProtocolError, match="an unterminated line"):
            await anext(events)


@limited
async def test_invalid_address_and_use_outside_the_block_are_refused():
    with pytest.raises(ConfigError):
        AdminClient("nowhere")
    client = AdminClient(free_addr())
    with pytest.raises(ClosedError):
        await client.get("/")
    async with client:
        with pytest.raises(ClosedError):
            await client.__aenter__()
