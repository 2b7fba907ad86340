"""Two real hosts, through each network fault: the result is exact, or the link is named."""

import base64
import re
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import astuple
from pathlib import Path

import pytest

from laminar.net.address import format_addr
from laminar.testing.certificates import Authority
from tests.hosts.exchange_node import ROWS
from tests.hosts.lan import Lan, missing, needs
from tests.hosts.node import SHUFFLE
from tests.hosts.processes import NodeProcess

pytestmark = [missing, needs("nft")]

SCRIPT = Path(__file__).with_name("exchange_node.py")
PORT = 7946
LARGE = "meta length > 1280"
NEW_TCP = f"tcp flags syn / syn,ack tcp dport {PORT}"


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def lan(stack):
    return stack.enter_context(Lan("a", "b"))


def start(stack, lan, host, **settings):
    settings = {"listen": lan.addr(host, PORT), "seeds": [lan.addr("a", PORT)]} | settings
    return stack.enter_context(NodeProcess(SCRIPT, {"node": host} | settings, lan.inside(host)))


def start_both(stack, lan, **settings):
    return [start(stack, lan, host, **settings) for host in "ab"]


def link(lan, protocol, source, target):
    ends = f"{source} ({lan.ip(source)}) to {target} at {lan.addr(target, PORT)}"
    return re.escape(f"{protocol} from {ends}: ")


def check_exact(nodes):
    keys = [key for node in nodes for key in node.wait_reported("received")["keys"]]
    assert sorted(keys) == list(range(2 * ROWS))
    assert not [error for node in nodes for error in node.reported("error")]


@pytest.mark.parametrize(
    ("match", "remedy"), [(NEW_TCP, f"allow TCP port {PORT}"), (LARGE, "MTU")], ids=["port", "mtu"]
)
@pytest.mark.slow
def test_a_link_that_never_works_is_named(stack, lan, match, remedy):
    lan.drop("b", match)
    a, _ = start_both(stack, lan)
    a.wait_text("error", link(lan, "TCP", "a", "b") + f".*{remedy}")
    assert not [it for it in a.reported("warning") if "busy" in it["text"]]
    if match == NEW_TCP:  # the bus notices it without any data
        a.wait_text("warning", "^" + link(lan, "TCP", "a", "b"))


@pytest.mark.nightly
@pytest.mark.parametrize("receiver", ["a", "b"])
@pytest.mark.parametrize("match", ["meta l4proto tcp", LARGE])
def test_a_link_that_fails_later_in_one_direction_is_named(stack, lan, match, receiver):
    nodes = dict(zip("ab", start_both(stack, lan, options={"paused": True}), strict=True))
    for node in nodes.values():
        node.wait_reported("ready")
    lan.drop(receiver, match)
    for node in nodes.values():
        node.resume()
    (other,) = set(nodes) - {receiver}
    remedy = "MTU" if match == LARGE else "firewalls"
    nodes[other].wait_text("warning", link(lan, "TCP", other, receiver) + f".*{remedy}")
    nodes[other].wait_text("error", "TCP from ")


@pytest.mark.nightly
def test_a_tls_handshake_that_is_dropped_is_not_a_busy_peer(stack, lan, tmp_path):
    authority = Authority(tmp_path)
    lan.drop("b", "meta l4proto tcp meta length > 600")
    a, b = (start(stack, lan, host, tls=astuple(authority.certify(host))) for host in "ab")
    for node in (a, b):
        node.wait_text("error", "TCP from .*MTU")


@pytest.mark.nightly
@needs("tc")
def test_a_slow_and_lossy_link_keeps_its_peers(stack, lan):
    lan.limit("a", mbit=0.5)
    lan.drop("b", "meta l4proto tcp numgen inc mod 25 0")
    check_exact(start_both(stack, lan))
    assert lan.sent_bytes("a") > 8 * ROWS / 3


@pytest.mark.nightly
def test_a_busy_peer_with_a_full_socket_keeps_its_connection(stack, lan):
    a = start(stack, lan, "a", options={"paused": True})
    b = start(stack, lan, "b", options={"paused": True, "busy_s": 8})
    for node in (a, b):
        node.wait_reported("ready")
    for node in (b, a):
        node.resume()
    check_exact([a, b])
    assert not [it for it in a.reported("warning") if "MTU" in it["text"]]


@pytest.mark.parametrize(
    ("host", "match", "text"),
    [
        ("a", "meta l4proto udp", "UDP from b .* to a at .*although TCP works"),
        pytest.param("b", f"udp dport {PORT}", "UDP from a to b at ", marks=pytest.mark.nightly),
        pytest.param("a", "udp length > 900", "datagram_bytes_max", marks=pytest.mark.nightly),
    ],
)
@pytest.mark.slow
def test_a_node_that_cannot_gossip_names_the_link(stack, lan, host, match, text):
    lan.drop(host, match)
    start(stack, lan, "a").wait_reported("listening")
    b = start(stack, lan, "b")
    b.wait_text("warning", f"^(?!ready).*{text}")
    b.wait_text("warning", rf"ready\(\) has waited .*{text}")


@pytest.mark.nightly
def test_udp_that_fails_later_is_named_although_tcp_keeps_the_members_alive(stack, lan, tmp_path):
    nodes = start_both(stack, lan)
    check_exact(nodes)
    lan.drop("a", "meta l4proto udp")
    failure = nodes[1].wait_text("warning", link(lan, "UDP", "b", "a"))
    keys = tmp_path / "keys"
    keys.touch(0o600)
    keys.write_bytes(base64.b64encode(SHUFFLE.keys[0]))
    doctor = [
        sys.executable,
        "-m",
        "laminar.cli",
        "doctor",
        "--keys",
        keys,
        "--seed",
        lan.addr("b", PORT),
    ]
    done = subprocess.run([*lan.inside("a"), *doctor], capture_output=True, text=True, check=False)
    assert f"ERROR  node b: {failure}" in done.stdout, done.stderr


@pytest.mark.parametrize(
    ("ipv6", "wildcard"),
    [
        (False, "0.0.0.0"),
        (True, "::"),
        pytest.param(False, "::", marks=pytest.mark.nightly),
    ],
)
@pytest.mark.slow
def test_nodes_that_advertise_a_second_address_exchange_rows(stack, ipv6, wildcard):
    lan = stack.enter_context(Lan("a", "b", ipv6=ipv6))
    second = {host: format_addr(lan.add_address(host), PORT) for host in "ab"}
    shared = {"listen": format_addr(wildcard, PORT), "seeds": [second["a"]]}
    check_exact([start(stack, lan, host, advertise=second[host], **shared) for host in "ab"])


@pytest.mark.nightly
def test_names_with_several_addresses_and_a_range_of_ports(stack, lan):
    for host in "ab":
        lan.add_name(f"{host}.multi", "fd77::99", "10.77.0.99", lan.ip(host))
    shared = {"seeds": [f"a.multi:{PORT}"]}
    check_exact([start(stack, lan, it, listen=f"{it}.multi:{PORT}-8000", **shared) for it in "ab"])


@pytest.mark.slow
def test_a_name_that_resolves_to_loopback_is_reported(stack, lan):
    lan.add_name("node-b", "127.0.1.1")
    b = start(stack, lan, "b", listen=f"node-b:{PORT}")
    b.wait_text("warning", r"node-b:7946, a loopback address \(127\.0\.1\.1")


def test_the_addresses_of_an_interface(lan):
    second = lan.add_address("a")
    code = "from laminar.net.interfaces import *; print(*interface_hosts('eth0'))"
    printed = subprocess.check_output([*lan.inside("a"), sys.executable, "-c", code], text=True)
    assert printed.split() == [lan.ip("a"), second]
