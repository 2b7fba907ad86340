"""The addresses and ports of this host."""

import socket
import sys
from contextlib import closing

import pytest

from laminar.errors import ConfigError, StreamBrokenError
from laminar.net.address import listen_addrs
from laminar.net.interfaces import interface_hosts, resolves_to_loopback, source_host
from laminar.net.tcp import TcpNetwork
from laminar.net.udp import UdpNetwork
from tests.net.ports import free_range

LOOPBACK = "lo" if sys.platform == "linux" else "lo0"


def test_an_interface_lists_ipv4_first_and_an_unknown_one_lists_the_others():
    assert interface_hosts(LOOPBACK)[0] == "127.0.0.1"
    with pytest.raises(ConfigError, match=rf"'nope0'.* {LOOPBACK} \(127\.0\.0\.1"):
        interface_hosts("nope0")


@pytest.mark.parametrize(
    ("addr", "expected"),
    [("localhost:1", True), ("127.0.1.1:1-9", True), ("[::1]:1", True), ("10.77.0.1:1", False)],
)
async def test_loopback_addresses(addr, expected):
    assert await resolves_to_loopback(addr) is expected


def test_the_source_of_a_route():
    assert (source_host("127.0.0.1:1"), source_host("name:1")) == ("127.0.0.1", "")


def test_a_range_includes_both_ends():
    assert listen_addrs("[::1]:8-10") == ["[::1]:8", "[::1]:9", "[::1]:10"]
    assert listen_addrs("my-host:0") == ["my-host:0"]


@pytest.mark.parametrize(
    "listen", ["a:9-8", "a:0-5", "a:1-65536", "a:1-", "a:1-2-3", ":1-2", "1-2"]
)
def test_an_invalid_range_is_refused(listen):
    with pytest.raises(ConfigError):
        listen_addrs(listen)


async def test_listeners_take_the_ports_of_a_range_in_order():
    first, last = free_range(2)
    listen = f"127.0.0.1:{first}-{last}"
    with (
        closing(await TcpNetwork().listen(listen)) as a,
        closing(await TcpNetwork().listen(listen)) as b,
    ):
        assert (a.local_addr, b.local_addr) == (f"127.0.0.1:{first}", f"127.0.0.1:{last}")
        with pytest.raises(StreamBrokenError, match="all ports of the range are in use"):
            await TcpNetwork().listen(listen)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets two sockets bind one port")
async def test_loser_of_a_listen_race_takes_the_next_port(monkeypatch):
    first, last = free_range(2)
    listen = socket.socket.listen
    with socket.socket() as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        rival.bind(("127.0.0.1", first))
        monkeypatch.setattr(socket.socket, "listen", lambda *it: (listen(rival), listen(*it)))
        with closing(await TcpNetwork().listen(f"127.0.0.1:{first}-{last}")) as listener:
            assert listener.local_addr == f"127.0.0.1:{last}"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has several loopback addresses")
@pytest.mark.parametrize(("advertised", "source"), [("127.0.0.2",) * 2, ("10.77.0.9", "127.0.0.1")])
async def test_datagrams_come_from_the_advertised_address_if_it_is_local(advertised, source):
    with (
        closing(await UdpNetwork().bind("0.0.0.0:0")) as near,
        closing(await UdpNetwork().bind("127.0.0.1:0")) as far,
    ):
        near.send_from(f"{advertised}:1")
        await near.send_to(far.local_addr, b"x")
        assert await far.receive() == (near.local_addr.replace("0.0.0.0", source), b"x")
