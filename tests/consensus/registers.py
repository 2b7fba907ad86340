"""A voter that reads and writes its metadata store on request.

Its settings are one JSON argument. Each input line is a request number, a key, and a value to write
or null to read: ``[7, "x", 5]``. The response has the number, the outcome, the value and the
leader: ``[7, "done", 5, "a"]``, or ``[7, "lost", null, "a"]`` if the outcome is unknown. It exits
at the end of its input.
"""

import json
import os
import sys
from contextlib import suppress

import anyio

from laminar.config import ConsensusConfig, GossipConfig, ShuffleConfig
from laminar.errors import MetadataUnavailableError
from laminar.node.config import NodeConfig
from laminar.node.node import Node

SHUFFLE = ShuffleConfig(
    keys=(bytes(range(32)),),
    backoff_max_s=0.1,
    dial_timeout_s=0.5,
    keepalive_interval_s=0.2,
    keepalive_timeout_s=0.8,
)


async def handle_request(node, number, key, value):
    outcome = "lost"
    with suppress(MetadataUnavailableError):
        if value is None:
            item = await node.metadata.get(key)
            value = int(item.value) if item is not None else 0
        else:
            await node.metadata.commit({key: b"%d" % value})
        outcome = "done"
    leader = node.statistics().consensus.leader
    print(json.dumps([number, outcome, value, leader]), flush=True)


async def main(consensus, seeds, voters, **settings):
    config = NodeConfig(
        seeds=tuple(seeds),
        voters=tuple(voters),
        shuffle=SHUFFLE,
        gossip=GossipConfig(interval_s=0.05),
        consensus=ConsensusConfig(**consensus),
        **settings,
    )
    async with Node(config) as node, anyio.create_task_group() as tasks:
        rest = b""
        while True:
            await anyio.wait_readable(sys.stdin.fileno())
            data = os.read(sys.stdin.fileno(), 65536)
            if not data:
                break
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                tasks.start_soon(handle_request, node, *json.loads(line))
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    anyio.run(lambda: main(**json.loads(sys.argv[1])))
