"""A node that campaigns for leadership, and logs its terms to a shared file.

python -m tests.node.leader_process FOLDER NAME LISTEN SEED...
"""

import os
import sys
from contextlib import suppress
from pathlib import Path

import anyio

from laminar.config import ConsensusConfig
from laminar.errors import NotLeaderError
from laminar.node.config import NodeConfig
from laminar.node.node import Node

VOTERS = ("a", "b", "c")


async def main(folder, name, listen, *seeds):
    config = NodeConfig(
        name,
        listen=listen,
        seeds=seeds,
        voters=VOTERS,
        replica_folder=f"{folder}/{name}",
        consensus=ConsensusConfig(election_timeout_s=0.5, heartbeat_s=0.05),
    )
    file = os.open(Path(folder, "terms"), os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    async with Node(config) as node:
        while True:
            with suppress(NotLeaderError):
                async with node.lead("reports") as term:
                    while True:
                        os.write(file, f"{term} {name}\n".encode())
                        await anyio.sleep(0.01)


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:])
