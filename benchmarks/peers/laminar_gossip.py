"""Laminar's gossip: an agent process, and its adapter for the fleet.

``python -m benchmarks.peers.laminar_gossip NODE LISTEN KEY [SEED]`` prints its events as JSON
lines, and sets its key to each line of its standard input.
"""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from pathlib import Path

import anyio

from benchmarks.observations import EventKind
from laminar import GossipAgent
from laminar.cluster.gossip.member import MemberState
from laminar.security.keyring import Keyring

KEY_NAME = "value"
EVENT_KINDS = {MemberState.ALIVE.value: EventKind.ALIVE, MemberState.DEAD.value: EventKind.DEAD}


class Laminar:
    """Starts and updates Laminar agents, and parses their output."""

    def __init__(self, folder: Path, key: bytes) -> None:
        self._key = key

    def command(self, node: str, listen: str, seed: str | None) -> list[str]:
        """The command that starts an agent."""
        return [
            *(sys.executable, "-m", __name__, node, listen, self._key.hex()),
            *([seed] if seed else []),
        ]

    def change(self, node: str, value: str, pid: int, stdin: int) -> None:
        """Give the agent's key a new value."""
        os.write(stdin, value.encode() + b"\n")

    def parse_line(self, line: bytes) -> tuple[str, EventKind, str | None] | None:
        """The node, event and value, if the line has an event."""
        message = json.loads(line)
        if KEY_NAME in message:
            return message["node"], EventKind.CHANGED, message[KEY_NAME]
        event = EVENT_KINDS.get(message["state"])
        return (message["node"], event, None) if event else None


def emit(**message: str | None) -> None:
    os.write(sys.stdout.fileno(), json.dumps(message).encode() + b"\n")


async def serve(node: str, listen: str, key: str, *seeds: str) -> None:
    """Run the agent until its input ends."""
    keyring = Keyring([bytes.fromhex(key)])
    async with (
        GossipAgent(node, listen, seeds=seeds, keyring=keyring) as agent,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(_emit_members, agent)
        tasks.start_soon(_emit_keys, agent)
        os.set_blocking(sys.stdin.fileno(), False)
        while True:
            await anyio.wait_readable(sys.stdin.fileno())
            lines = os.read(sys.stdin.fileno(), 65536)
            if not lines:
                break
            for value in lines.decode().splitlines():
                await agent.kv.write(KEY_NAME, value)
        tasks.cancel_scope.cancel()


async def _emit_members(agent: GossipAgent) -> None:
    async with agent.watch_members() as members:
        async for member in members:
            emit(node=member.node, state=member.state.value)


async def _emit_keys(agent: GossipAgent) -> None:
    async with agent.kv.watch(KEY_NAME) as events:
        async for event in events:
            emit(node=event.node, value=event.value)


if __name__ == "__main__":
    uvloop = importlib.util.find_spec("uvloop") is not None
    anyio.run(serve, *sys.argv[1:], backend_options={"use_uvloop": uvloop})
