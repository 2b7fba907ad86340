import socket
from contextlib import closing

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import StreamBrokenError
from laminar.net import tcp
from laminar.net.address import parse_addr
from laminar.net.happy_eyeballs import ATTEMPT_DELAY_S, Target, connect_first, interleaved
from laminar.net.tcp import TcpNetwork
from tests.wiring import free_addr, limited, silent_listener

V4, V6 = socket.AF_INET, socket.AF_INET6


def target(addr):
    return Target(V4, parse_addr(addr))


class BlackHole:
    """An address that neither accepts nor refuses: its listener's backlog is full."""

    def __enter__(self):
        self.sockets = [socket.socket()]
        self.sockets[0].bind(("127.0.0.1", 0))
        self.sockets[0].listen(0)
        addr = self.sockets[0].getsockname()
        for _ in range(3):
            self.sockets.append(socket.socket())
            self.sockets[-1].setblocking(False)
            self.sockets[-1].connect_ex(addr)
        return Target(V4, addr)

    def __exit__(self, *_):
        for sock in self.sockets:
            sock.close()


@given(st.lists(st.sampled_from([V4, V6])))
def test_families_are_interleaved_in_order(families):
    targets = [Target(family, ("x", port)) for port, family in enumerate(families)]
    found = interleaved(targets)
    assert sorted(found) == sorted(targets)
    assert found[:1] == targets[:1]
    for family in (V4, V6):
        ports = [target.address[1] for target in found if target.family is family]
        assert ports == sorted(ports)
    pairs = min(families.count(V4), families.count(V6))
    assert all(
        a.family is not b.family for a, b in zip(found[::2], found[1::2][:pairs], strict=False)
    )


@limited
async def test_black_holed_address_does_not_make_a_host_unreachable(monkeypatch):
    with BlackHole() as hole, closing(await TcpNetwork().listen("127.0.0.1:0")) as listener:

        async def resolve(addr):
            return [hole, hole, target(listener.local_addr)]

        monkeypatch.setattr(tcp, "resolve", resolve)
        started = anyio.current_time()
        stream = await TcpNetwork().connect("some.host:1")
        assert anyio.current_time() - started >= 2 * ATTEMPT_DELAY_S
        stream.close()


@limited
async def test_refusing_address_is_skipped_at_once(monkeypatch):
    monkeypatch.setattr("laminar.net.happy_eyeballs.ATTEMPT_DELAY_S", 60)
    refusing = [target(free_addr()) for _ in range(3)]
    with silent_listener() as addr:
        (await connect_first([*refusing, target(addr)])).close()
    with pytest.raises(ConnectionRefusedError):
        await connect_first(refusing)
    with pytest.raises(StreamBrokenError, match="refused"):
        await TcpNetwork().connect(free_addr())
