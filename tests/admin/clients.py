"""Nodes with admin servers, and HTTP clients for them."""

import json
from contextlib import asynccontextmanager
from urllib.request import Request, urlopen

import aiohttp
import anyio

from laminar.admin.client import AdminClient
from laminar.admin.server import Admin
from laminar.config import GossipConfig
from laminar.node.config import NodeConfig
from laminar.node.node import Node

QUICK = GossipConfig(interval_s=0.02)


def config_of(name, *seeds):
    return NodeConfig(name, seeds=seeds, gossip=QUICK)


def token_in(link):
    return link.partition("?token=")[2]


def bearer(link):
    """The header with the token of a dashboard's link."""
    return {"Authorization": f"Bearer {token_in(link)}"}


def open_as_owner(addr, path):
    """``urlopen`` with the token that this user's commands derive, if the server asks for one."""

    async def derive():
        async with AdminClient(addr) as client:
            await client.download("/")
            return client._token

    headers = {"Authorization": f"Bearer {anyio.run(derive)}"}
    return urlopen(Request(f"http://{addr}{path}", headers=headers), timeout=30)


def open_events(link):
    return urlopen(link.replace("/?", "/events?"))


@asynccontextmanager
async def admin_of(node, config=None):
    """A server of ``node``, and a client of it."""
    async with (
        Admin(node, "127.0.0.1:0", config=config) as admin,
        aiohttp.ClientSession(f"http://{admin.local_addr}", headers=bearer(admin.url)) as client,
    ):
        yield admin, client


@asynccontextmanager
async def served_node(config=None, **options):
    """A client of the server of a single node."""
    async with Node(config_of("a"), **options) as node, admin_of(node, config) as (_, client):
        yield node, client


async def get_json(client, path, status=200, **options):
    """GET ``path``, check the status, and return the JSON body."""
    async with client.get(path, **options) as response:
        assert (response.status, response.content_type) == (status, "application/json")
        return await response.json()


async def get_error(client, path, status=400, **options):
    """The error message of a refused request."""
    return (await get_json(client, path, status, **options))["error"]


async def read_event(response):
    return json.loads(await response.content.readline())
