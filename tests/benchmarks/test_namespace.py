"""Network namespaces, and their loopback byte counts."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks import namespace
from benchmarks.process import PeerMissing
from tests.hosting.running_clusters import RayServers

TABLE = """\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop
  eth0: 99 1 0 0 0 0 0 0 7 1 0 0
    lo:   25577     180    0    0    0     0          0         0    25578     180    0    0
"""


def test_received_bytes_are_parsed_for_each_interface() -> None:
    assert namespace.received_bytes(TABLE, "lo") == 25577
    assert namespace.received_bytes(TABLE, "eth0") == 99
    with pytest.raises(ValueError, match="no interface eth1"):
        namespace.received_bytes(TABLE, "eth1")


def test_the_first_working_unshare_command_is_used(monkeypatch) -> None:
    monkeypatch.setattr(namespace, "UNSHARE_COMMANDS", (["false"], ["env"]))
    assert namespace.inside() == ["env"]


@pytest.mark.parametrize(
    ("commands", "reason"),
    [((["no-such-command"],), "util-linux"), ((["false"],), "no network namespace can be made")],
)
def test_no_working_unshare_command_raises_peer_missing(monkeypatch, commands, reason) -> None:
    monkeypatch.setattr(namespace, "UNSHARE_COMMANDS", commands)
    with pytest.raises(PeerMissing, match=reason):
        namespace.inside()


def test_loopback_traffic_is_counted_exactly() -> None:
    try:
        prefix = namespace.inside()
    except PeerMissing as missing:
        pytest.skip(f"BENCHMARKS' NETWORK NOT TESTED: {missing}")
    program = (
        "import socket; from benchmarks.namespace import loopback_bytes, bring_up_loopback\n"
        "bring_up_loopback(); before = loopback_bytes()\n"
        "s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('127.0.0.1', 0))\n"
        "s.sendto(bytes(100), s.getsockname()); s.recv(100); print(loopback_bytes() - before)"
    )
    done = subprocess.run([*prefix, sys.executable, "-c", program], capture_output=True, check=True)
    assert int(done.stdout) == 20 + 8 + 100


def test_an_isolated_command_has_a_working_loopback_and_no_route() -> None:
    try:
        namespace.inside()
    except PeerMissing as missing:
        pytest.skip(f"NOT TESTED: {missing}")
    program = (
        "import socket\n"
        "server = socket.create_server(('127.0.0.1', 0))\n"
        "socket.create_connection(server.getsockname())\n"
        "print(open('/proc/self/net/route').readlines()[1:])"
    )
    command = [sys.executable, "-m", "benchmarks.namespace", sys.executable, "-c", program]
    assert subprocess.check_output(command, text=True) == "[]\n"


def test_ray_does_not_start_while_another_interface_is_up(monkeypatch, tmp_path) -> None:
    monkeypatch.setattr("socket.if_nameindex", lambda: [(1, "lo"), (2, "eth0")])
    monkeypatch.setattr(namespace, "_flags", lambda _: namespace.IFF_UP)
    monkeypatch.delattr("tests.hosting.running_clusters._Servers.start")
    with pytest.raises(pytest.skip.Exception, match="network namespace"):
        RayServers(tmp_path).__enter__()
