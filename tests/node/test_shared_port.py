"""One port for TCP and UDP, or none."""

from contextlib import AsyncExitStack, closing
from random import Random

import pytest

from laminar import Node, NodeConfig
from laminar.errors import ConfigError, StreamBrokenError
from laminar.net.udp import UdpNetwork
from laminar.node.shared_port import PORT_ATTEMPTS, at_port_of, open_at_one_port
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramFaults, DatagramWeather
from laminar.testing.network import SimulatedNetwork
from tests.net.ports import free_range


class FakeListeners:
    """Fake listeners that open only after a number of failed attempts."""

    def __init__(self, stack, succeeds_at):
        self.closed = 0
        self._stack = stack
        self._succeeds_at = succeeds_at

    async def open(self, addr):
        attempt = self.closed
        self._stack.callback(self._close)
        if attempt < self._succeeds_at:
            raise StreamBrokenError("taken")
        return attempt

    def _close(self):
        self.closed += 1


@pytest.mark.parametrize("attempts", [0, 1, PORT_ATTEMPTS - 1])
async def test_ports_are_tried_until_one_is_free(attempts):
    async with AsyncExitStack() as stack:
        listeners = FakeListeners(stack, attempts)
        assert await open_at_one_port("127.0.0.1:0", stack, listeners.open) == attempts
        assert listeners.closed == attempts  # and the successful attempt stays open
    assert listeners.closed == attempts + 1


@pytest.mark.parametrize(("listen", "attempts"), [("a:0", PORT_ATTEMPTS), ("a:7946", 1)])
async def test_port_attempts_are_limited(listen, attempts):
    stack = AsyncExitStack()
    listeners = FakeListeners(stack, PORT_ATTEMPTS)
    with pytest.raises(StreamBrokenError, match="taken"):
        await open_at_one_port(listen, stack, listeners.open)
    assert listeners.closed == attempts


def test_at_port_of_copies_the_port():
    assert at_port_of("example:0", "127.0.0.1:7946") == "example:7946"
    assert at_port_of("[::1]:0", "[::1]:7946") == "[::1]:7946"


async def test_nodes_take_the_first_port_of_a_range_that_is_free_for_tcp_and_udp():
    ports = free_range(3)
    listen = f"127.0.0.1:{ports[0]}-{ports[-1]}"
    with closing(await UdpNetwork().bind(f"127.0.0.1:{ports[0]}")):
        async with Node(NodeConfig("a", listen)) as a, Node(NodeConfig("b", listen)) as b:
            assert [a.local_addr, b.local_addr] == [f"127.0.0.1:{port}" for port in ports[1:]]
            with pytest.raises(StreamBrokenError, match=f"{listen}: all ports of the range"):
                await Node(NodeConfig("c", listen)).__aenter__()


async def test_a_range_does_not_evade_the_checks_of_an_address():
    with pytest.raises(ConfigError, match="set `advertise`"):
        NodeConfig("a", "0.0.0.0:9000-9100")
    with pytest.raises(ConfigError, match="is the range"):
        NodeConfig("a", "0.0.0.0:9000-9100", advertise="a:9000")
    host = SimulatedNetwork(Random(0)).host("10.0.0.1")
    datagrams = SimulatedDatagrams(DatagramWeather(Random(0), DatagramFaults()))
    exposed = Node(NodeConfig("a", "10.0.0.1:9000-9100"), network=host, datagram_network=datagrams)
    with pytest.raises(ConfigError, match="valid on loopback only"):
        await exposed.__aenter__()
