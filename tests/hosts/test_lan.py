"""The test LAN itself: connectivity between its hosts, and cleanup."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.hosts.lan import Lan, LanError, missing

pytestmark = missing

LISTEN = """
import socket, sys
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.bind((sys.argv[1], 7946))
sock.settimeout(float(sys.argv[2]))
print("listening", flush=True)
try:
    print("received", sock.recv(10) == b"hello")
except TimeoutError:
    print("received nothing")
"""
SEND = """
import socket, sys
socket.socket(type=socket.SOCK_DGRAM).sendto(b"hello", (sys.argv[1], 7946))
"""


def receives(lan, target, source, limit_s=5.0):
    """Whether a datagram of ``source`` gets to ``target``."""
    listen = [*lan.inside(target), sys.executable, "-c", LISTEN, lan.ip(target), str(limit_s)]
    send = [*lan.inside(source), sys.executable, "-c", SEND, lan.ip(target)]
    with subprocess.Popen(listen, stdout=subprocess.PIPE, text=True) as listener:
        assert listener.stdout.readline() == "listening\n"
        subprocess.run(send, check=True)
        return listener.stdout.read() == "received True\n"


@pytest.fixture(params=[False, True], ids=["root", "rootless"])
def lan(request):
    """Three hosts, made in either way."""
    with ExitStack() as stack:
        try:
            lan = stack.enter_context(Lan("a", "b", "c", rootless=request.param))
        except LanError as error:
            pytest.skip(f"the other way is used here: {error}")
        yield lan


@pytest.mark.slow
def test_hosts_are_reachable_until_unplugged(lan):
    assert receives(lan, "b", "a")
    lan.unplug("b")
    assert not receives(lan, "b", "a", limit_s=0.2)
    assert receives(lan, "c", "a")
    lan.plug("b")
    assert receives(lan, "b", "a")
    lan.renumber("b")
    assert receives(lan, "b", "a")


@pytest.mark.slow
def test_a_link_can_be_blocked_in_one_direction(lan):
    lan.block("a", "b")
    assert not receives(lan, "b", "a", limit_s=0.2)
    assert receives(lan, "a", "b")
    assert receives(lan, "c", "a")
    lan.unblock("a", "b")
    assert receives(lan, "b", "a")


def test_namespaces_are_removed_when_a_test_fails():
    lan = Lan("a", "b")

    def fail():
        assert lan.prefix in lan.namespaces()
        raise KeyError

    with pytest.raises(KeyError), lan:
        fail()
    assert lan.prefix not in left_behind()


def test_namespaces_are_removed_when_a_host_cannot_be_created():
    lan = Lan("a", "a-name-that-is-too-long")
    with pytest.raises(LanError, match="a-name-that-is-too-long"), lan:
        pass
    assert lan.prefix not in left_behind()


def left_behind():
    """The machine's own namespaces; rootless ones disappear with their holder process."""
    return subprocess.run(["ip", "netns"], capture_output=True, text=True, check=True).stdout
