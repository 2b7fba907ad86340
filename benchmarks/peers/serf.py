"""HashiCorp's serf, as Debian packages it: its adapter for the fleet."""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from benchmarks.observations import EventKind
from benchmarks.process import PeerMissing

RPC_PORTS_ABOVE = 1000
"""An agent requires an RPC port, although it is unused."""
EVENT = re.compile(rb"\[INFO\] serf: EventMember(Join|Failed|Update): (\S+)")
EVENT_KINDS = {b"Join": EventKind.ALIVE, b"Failed": EventKind.DEAD, b"Update": EventKind.CHANGED}


class Serf:
    """Starts and updates serf agents, and parses their log.

    The log has each event at once; event handlers get it a second or more later. Updates use the
    configuration file and SIGHUP. Neither causes network traffic.
    """

    def __init__(self, folder: Path, key: bytes) -> None:
        self._folder = folder
        self._key = key
        self._binary = shutil.which("serf")
        if self._binary is None:
            raise PeerMissing("the command serf is not installed (Debian's package serf)")

    def command(self, node: str, listen: str, seed: str | None) -> list[str]:
        """The command that starts an agent."""
        host, port = listen.rsplit(":", 1)
        self._write_tags(node, "")
        return [
            *(self._binary or "serf", "agent", f"-node={node}", f"-bind={listen}"),
            f"-rpc-addr={host}:{int(port) + RPC_PORTS_ABOVE}",
            f"-encrypt={base64.b64encode(self._key).decode()}",
            f"-config-file={self._config(node)}",
            *([f"-join={seed}"] if seed else []),
        ]

    def change(self, node: str, value: str, pid: int, stdin: int) -> None:
        """Give the agent's tag a new value."""
        self._write_tags(node, value)
        os.kill(pid, signal.SIGHUP)

    def parse_line(self, line: bytes) -> tuple[str, EventKind, str | None] | None:
        """The node, event and value, if the line has an event. The log has no values."""
        found = EVENT.search(line)
        return (found[2].decode(), EVENT_KINDS[found[1]], None) if found else None

    def _config(self, node: str) -> Path:
        return self._folder / f"{node}.json"

    def _write_tags(self, node: str, value: str) -> None:
        self._config(node).write_text(json.dumps({"tags": {"value": value}}))


def version() -> str:
    """The version that the command reports."""
    binary = shutil.which("serf")
    if binary is None:
        return "not installed"
    done = subprocess.run([binary, "version"], capture_output=True, check=True, text=True)
    return done.stdout.splitlines()[0].removeprefix("Serf v")
