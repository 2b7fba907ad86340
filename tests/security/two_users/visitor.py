"""Tries the sockets and paths on its standard input: as their owner, and then as another user.

The first visit shows that each attempt can succeed. It also imports all modules, which the other
user may be unable to read. The results are printed as JSON.
"""

import json
import os
import secrets
import sys
from contextlib import AsyncExitStack, suppress
from http.client import HTTPConnection, HTTPException
from itertools import product

import anyio

import laminar
from laminar.admin.client import AdminClient
from laminar.errors import LaminarError
from laminar.wire.credentials import Credentials
from laminar.wire.frames import Kind
from laminar.wire.handshake_driver import introduce
from laminar.wire.messages import Hello, Purpose

STRANGER = 65534
CLUSTERS = ["laminar", *(f"laminar-{kind}" for kind in ("batch", "shuffle", "workers", "flow-job"))]
CREDENTIALS = [{}, {"allow_unauthenticated": True}, {"keys": (secrets.token_bytes(32),)}]
READS = "/ /events /healthz /readyz /metrics /members /statistics /kv /metadata /backup /voters"
REQUESTS = [("GET", path) for path in READS.split()] + [
    (method, path) for method in ("PUT", "DELETE") for path in ("/metadata/name", "/voters/b")
]
GOSSIP_ROUNDS = 25


def answered_requests(addr):
    """The paths that are not refused without a token; ``None`` if ``addr`` does not speak HTTP."""
    paths = []
    for method, path in REQUESTS:
        connection = HTTPConnection(addr, timeout=30)
        try:
            connection.request(method, path)
            if connection.getresponse().status not in (401, 404):
                paths.append(path)
        except (HTTPException, ConnectionError):
            return None
        finally:
            connection.close()
    return paths


async def opens_with_a_derived_token(addr):
    with suppress(LaminarError):
        async with AdminClient(addr) as client:
            return bool(await client.download("/"))
    return False


async def handshakes(addr):
    """How ``addr`` responds to each handshake that this user can make."""
    responses = set()
    for cluster, settings, purpose in product(CLUSTERS, CREDENTIALS, Purpose):
        credentials = Credentials(laminar.ShuffleConfig(**settings), None)
        hello = Hello(cluster, f"visitor-{secrets.token_hex(4)}", 1, round=1, purpose=purpose)
        stream = await credentials.network.connect(addr)
        try:
            (frame, *_), _ = await introduce(stream, hello, credentials.keys)
            if frame.kind != Kind.CLOSE:
                responses.add("admitted")
            elif b"key" in frame.body_bytes() or b"encrypts" in frame.body_bytes():
                responses.add("needs a key")
        except LaminarError:
            responses.add("closed")
        finally:
            stream.close()
    return sorted(responses)


async def gossiping_with(addresses, expected):
    """The addresses that gossip reveals, after some rounds and once there are ``expected``."""
    config = laminar.GossipConfig(interval_s=0.02, leave_timeout_s=0.05)
    async with AsyncExitStack() as stack:
        agents = []
        for cluster, is_open, seed in product(CLUSTERS, (False, True), addresses):
            options = {"cluster": cluster, "allow_unauthenticated": is_open, "config": config}
            agent = laminar.GossipAgent(
                secrets.token_hex(4), "127.0.0.1:0", seeds=[seed], **options
            )
            agents.append((seed, await stack.enter_async_context(agent)))
        while True:
            await anyio.sleep(GOSSIP_ROUNDS * config.interval_s)
            joined = {seed for seed, agent in agents if len(agent.members()) > 1}
            if joined >= set(expected):
                return sorted(joined)


def can_open(path, flags):
    try:
        os.close(os.open(path, flags | os.O_NONBLOCK))
    except (PermissionError, FileNotFoundError):
        return False
    return True


async def visit(targets, gossiping=()):
    http = {addr: answered_requests(addr) for addr in targets["tcp"]}
    servers = [addr for addr, paths in http.items() if paths is not None]
    return {
        "requests": {addr: http[addr] for addr in servers},
        "tokens": [addr for addr in servers if await opens_with_a_derived_token(addr)],
        "handshakes": {addr: await handshakes(addr) for addr in http if addr not in servers},
        "gossip": await gossiping_with(targets["udp"], gossiping),
        "readable": [path for path in targets["files"] if can_open(path, os.O_RDONLY)],
        "writable": [path for path in targets["files"] if can_open(path, os.O_WRONLY)]
        + [path for path in targets["folders"] if os.access(path, os.W_OK)],
    }


def main():
    targets = json.load(sys.stdin)
    as_owner = anyio.run(visit, targets, targets["gossip_of_the_user"])
    os.setgroups([])
    os.setgid(STRANGER)
    os.setuid(STRANGER)
    os.environ["HOME"] = targets["other_home"]
    json.dump([as_owner, anyio.run(visit, targets)], sys.stdout)


if __name__ == "__main__":
    main()
