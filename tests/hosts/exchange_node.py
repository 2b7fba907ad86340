"""A node as a process, with short timeouts: joins, runs one exchange and prints the outcome.

It prints its warnings too. With ``paused``, it waits for a line on its standard input before it
sends; with ``busy_s``, it then blocks its event loop for so long.
"""

import json
import logging
import sys
import time
from dataclasses import replace

import anyio

from laminar import Data, HashPartitioner, Node, NodeConfig, TlsConfig
from laminar.config import GossipConfig
from laminar.errors import RemoteError
from tests.hosts.node import SHUFFLE, batch_of, report

ROWS = 100_000


class Warnings(logging.Handler):
    def emit(self, record):
        report("warning", text=record.getMessage())


async def exchange(node, paused=False, busy_s=0):
    nodes = await node.ready(2)
    async with node.exchange("rows", HashPartitioner(["key"], nodes)) as rows:
        if paused:
            async with node.sender.watch_peers() as events:
                await anext(events)  # the data connection is open
        report("ready")
        if paused:
            await anyio.to_thread.run_sync(sys.stdin.readline)
        time.sleep(busy_s)  # noqa: ASYNC251 - on purpose
        first = nodes.index(node.id) * ROWS
        keys = []
        try:
            await rows.send(batch_of(key=list(range(first, first + ROWS))))
            await rows.end()
            async for _, message in rows:
                if isinstance(message, Data):
                    keys += message.batch["key"].to_pylist()
            report("received", keys=keys)
            await node.sender.flush()
        except RemoteError as error:
            report("error", text=str(error))
        await anyio.to_thread.run_sync(sys.stdin.read)  # its peer may still need it


async def main(config, options):
    async with Node(config) as node:
        report("listening", addr=node.local_addr)
        await exchange(node, **options)


if __name__ == "__main__":
    logging.getLogger("laminar").addHandler(Warnings(logging.WARNING))
    settings = json.loads(sys.argv[1])
    tls, options = settings.pop("tls", None), settings.pop("options", {})
    shuffle = replace(
        SHUFFLE,
        reconnect_timeout_s=3.0,
        handshake_timeout_s=1.0,
        stall_warning_s=4.0,
        keepalive_timeout_s=1.5,
        tls=tls and TlsConfig(*tls),
    )
    gossip = GossipConfig(interval_s=0.1, resolve_interval_s=0.5)
    anyio.run(main, NodeConfig(**settings, shuffle=shuffle, gossip=gossip), options)
