"""Three replica processes of Laminar's log or of etcd, for writes and failover."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Protocol
from urllib.error import URLError
from urllib.request import Request, urlopen

from benchmarks.process import Child, ChildError, PeerMissing, run_command
from benchmarks.settings import Settings

NAMES = ("a", "b", "c")
START_SECONDS = 30.0
BUILD_SECONDS = 600.0
POLL_SECONDS = 0.002
CLIENT = Path(__file__).parent / "peers" / "etcd_writers"


class Replicas(Protocol):
    """Three replicas of one system."""

    def start(self) -> None:
        """Start all, and wait until they have a leader."""

    def stop(self) -> None:
        """Stop all replicas."""

    def write(self, writers: int, seconds: float) -> dict[str, float]:
        """Run ``writers`` sequential writers; returns their ``rate``, ``p50`` and ``p99``."""

    def fail_over(self) -> float:
        """Kill the leader; returns the seconds until a new one commits a write.

        All replicas are running again on return.
        """


def free_addresses(count: int) -> list[str]:
    """Loopback addresses whose ports are currently unused."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    try:
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]
    finally:
        for each in sockets:
            each.close()


def _until(found: Callable[[], Any], description: str) -> Any:
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end:
        if result := found():
            return result
        time.sleep(POLL_SECONDS)
    raise ChildError(description)


class LaminarReplicas:
    """Nodes with a replicated log. Writers share one client process."""

    def __init__(self, folder: Path, settings: Settings, inside: Sequence[str] = ()) -> None:
        """``inside`` is a command prefix for each process, which can select a release."""
        self._folder, self._logs = folder, settings.logs
        self._inside = inside
        self._addresses = dict(zip(NAMES, free_addresses(len(NAMES)), strict=True))
        self._nodes: dict[str, Child] = {}
        self._leader = ""
        self._client: Child | None = None

    def start(self) -> None:
        for name in NAMES:
            self._start(name)
        for node in self._nodes.values():
            node.expect(START_SECONDS)
        self._wait_for_leader()

    def _start(self, name: str) -> None:
        self._nodes[name] = Child(
            "laminar_log:replica",
            self._logs,
            inside=self._inside,
            me=name,
            listen=self._addresses[name],
            seeds=[address for other, address in self._addresses.items() if other != name],
            voters=NAMES,
            folder=str(self._folder / name),
        )

    def _wait_for_leader(self) -> float:
        """Returns the time of the leader's first commit."""
        self._leader = _until(self._find_leader, "Laminar's log has no leader")[0]
        since: float = self._nodes[self._leader].expect(START_SECONDS)["leads_since"]
        return since

    def _find_leader(self) -> list[str]:
        return [name for name, node in self._nodes.items() if node.has_reported()]

    def stop(self) -> None:
        for node in filter(None, [self._client, *self._nodes.values()]):
            node.stop()

    def write(self, writers: int, seconds: float) -> dict[str, float]:
        if self._client is None:
            self._client = Child(
                "laminar_log:client",
                self._logs,
                inside=self._inside,
                seeds=[*self._addresses.values()],
            )
        self._client.send(leader=self._leader, writers=writers, seconds=seconds)
        return self._client.expect(START_SECONDS + seconds)

    def fail_over(self) -> float:
        name, killed_at = self._leader, time.monotonic()
        killed = self._nodes.pop(name)
        os.kill(killed.pid, signal.SIGKILL)
        seconds = self._wait_for_leader() - killed_at
        killed.stop()
        self._start(name)
        self._nodes[name].expect(START_SECONDS)
        return seconds


class EtcdReplicas:
    """Members of an etcd. Writers share one client process."""

    def __init__(self, folder: Path, settings: Settings) -> None:
        program = shutil.which("etcd")
        if program is None:
            raise PeerMissing("the command etcd is not installed (Debian's package etcd-server)")
        self._program, self._folder = program, folder
        self._client = _build_client(settings)
        self._clients = [f"http://{address}" for address in free_addresses(len(NAMES))]
        self._peers = [f"http://{address}" for address in free_addresses(len(NAMES))]
        self._members: list[subprocess.Popen[bytes]] = []
        self._leader = 0

    def start(self) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._members = [self._start(number) for number in range(len(NAMES))]
        self._wait_for_leader()

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        name, client, peer = NAMES[number], self._clients[number], self._peers[number]
        cluster = ",".join(f"{a}={b}" for a, b in zip(NAMES, self._peers, strict=True))
        command = [self._program, "--name", name, "--data-dir", str(self._folder / name)]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", cluster, "--logger=zap"]
        with (self._folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def _wait_for_leader(self) -> None:
        self._leader = _until(self._find_leader, "etcd has no leader")[0]
        put = {"key": "Zmlyc3Q=", "value": "Zmlyc3Q="}
        _until(lambda: self._post(self._leader, "kv/put", put), "etcd accepts no write")

    def _find_leader(self) -> list[int]:
        for number, member in enumerate(self._members):
            result = {} if member.poll() is not None else self._status(number)
            if result and result.get("leader") == result["header"]["member_id"]:
                return [number]
        return []

    def _status(self, number: int) -> dict[str, Any]:
        return self._post(number, "maintenance/status", {})

    def _post(self, number: int, path: str, body: dict[str, str]) -> dict[str, Any]:
        request = Request(f"{self._clients[number]}/v3/{path}", json.dumps(body).encode())
        try:
            with urlopen(request, timeout=1) as response:
                result: dict[str, Any] = json.load(response)
        except (URLError, OSError):
            return {}
        return result

    def stop(self) -> None:
        for member in self._members:
            member.kill()
            member.wait()

    def write(self, writers: int, seconds: float) -> dict[str, float]:
        command = [self._client, self._clients[self._leader], str(writers), str(seconds)]
        result = run_command(command, timeout_seconds=START_SECONDS + seconds)
        measured: dict[str, float] = json.loads(result.stdout)
        return measured

    def fail_over(self) -> float:
        killed, killed_at = self._leader, time.monotonic()
        self._members[killed].kill()
        self._members[killed].wait()
        self._wait_for_leader()
        seconds = time.monotonic() - killed_at
        self._members[killed] = self._start(killed)
        _until(lambda: self._status(killed).get("leader"), "an etcd member did not rejoin")
        return seconds


def _build_client(settings: Settings) -> str:
    """Build the benchmark client, which uses etcd's official Go library."""
    go = shutil.which("go")
    if go is None:
        raise PeerMissing("the command go is not installed, which builds a client of etcd")
    program = str(settings.cache / "etcd_writers")
    command = [go, "build", "-C", str(CLIENT), "-buildvcs=false", "-o", program]
    run_command(command, timeout_seconds=BUILD_SECONDS)
    return program
