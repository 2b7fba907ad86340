"""Streaming watches of members and keys, and their limits."""

import json
import socket

import anyio

from laminar.cluster.memory import InMemoryKv
from laminar.config import AdminConfig
from laminar.net.address import parse_addr
from laminar.node.node import Node
from tests.admin.clients import config_of, get_error, get_json, read_event, served_node
from tests.wiring import MIB, limited


@limited
async def test_watch_streams_member_changes():
    async with served_node() as (node, client), client.get("/members?watch") as response:
        assert (response.status, response.content_type) == (200, "application/x-ndjson")
        assert (await read_event(response))["node"] == "a"
        async with Node(config_of("b", node.local_addr)):
            states = [(await read_event(response))["state"]]
            while states[-1] != "alive":
                states.append((await read_event(response))["state"])
        while states[-1] != "left":
            states.append((await read_event(response))["state"])


@limited
async def test_watch_streams_writes_and_deletions():
    async with served_node() as (node, client):
        await node.kv.write("job:1", "begun")
        async with client.get("/kv?watch=1&prefix=job:") as response:
            assert await read_event(response) == {"node": "a", "key": "job:1", "value": "begun"}
            await node.kv.write("other", "x")
            await node.kv.write("job:1", "done")
            assert await read_event(response) == {"node": "a", "key": "job:1", "value": "done"}
            await node.kv.delete("job:1")
            assert await read_event(response) == {"node": "a", "key": "job:1", "value": None}


@limited
async def test_idle_watch_gets_heartbeats():
    config = AdminConfig(watch_heartbeat_s=0.01)
    async with (
        served_node(config) as (node, client),
        client.get("/kv?watch&prefix=job:") as response,
    ):
        assert await response.content.readline() == b"\n"
        assert await response.content.readline() == b"\n"
        await node.kv.write("job:1", "begun")
        while (text := await response.content.readline()) == b"\n":
            pass
        assert json.loads(text)["value"] == "begun"


@limited
async def test_watchers_are_limited_and_a_disconnect_frees_a_slot():
    async with (
        served_node(AdminConfig(watchers_max=2)) as (_, client),
        client.get("/members?watch") as first,
        client.get("/kv?watch") as second,
    ):
        assert (first.status, second.status) == (200, 200)
        error = await get_error(client, "/members?watch", 503)
        assert error == "the limit of 2 watchers is reached"
        await get_json(client, "/members")
        first.close()
        await wait_for_watcher_slot(client)


async def wait_for_watcher_slot(client):
    while True:
        async with client.get("/members?watch") as response:
            if response.status == 200:
                return


@limited
async def test_stalled_watcher_is_disconnected():
    kv = InMemoryKv("a")
    config = AdminConfig(watch_stall_s=0.05, watchers_max=1)
    async with served_node(config, kv=kv) as (_, client):
        with stalled_watcher(client, "/kv?watch&prefix=large:") as sock:
            await anyio.wait_readable(sock)  # it is being answered
            value = "x" * (kv.value_bytes_max - 1)
            for round_ in range(16 * MIB // len(value)):  # more than the kernel takes
                await kv.write(f"large:{round_}", value)
            await wait_for_watcher_slot(client)


def stalled_watcher(client, path):
    """A client that sends a request and never reads."""
    host, port = parse_addr(str(client._base_url.authority))
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.connect((host, port))
    sock.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    return sock
