"""The stream contract, checked on every network implementation."""

import random
import types
from contextlib import asynccontextmanager

import pytest
from anyio.lowlevel import checkpoint

from laminar.net.tcp import TcpNetwork
from laminar.testing.faults import Faults
from laminar.testing.network import SimulatedNetwork
from laminar.testing.stream import STREAM_CHECKS, check_stream, run_check


@asynccontextmanager
async def tcp():
    yield TcpNetwork()


@asynccontextmanager
async def simulated():
    faults = Faults(delay_s=0, buffer_bytes=2**20, segment_bytes=2**18)
    yield SimulatedNetwork(random.Random(1), faults).host("a")


@asynccontextmanager
async def simulated_with_faults():
    """All faults that a stream must hide from its user."""
    faults = Faults(
        delay_s=0.0001,
        jitter_s=0.0002,
        buffer_bytes=100_000,
        segment_bytes=30_000,
        byte_by_byte=1.0,
        slow_reader=1.0,
        slow_bytes_per_s=1e9,
    )
    yield SimulatedNetwork(random.Random(2), faults).host("a")


@pytest.mark.slow
@pytest.mark.parametrize("check", STREAM_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("network", [tcp, simulated, simulated_with_faults])
async def test_the_contract(network, check):
    await run_check(check, network)


def with_planted_bug(method, replacement):
    """A network whose dialled and accepted streams have ``method`` replaced."""

    @asynccontextmanager
    async def network():
        host = SimulatedNetwork(random.Random(1), Faults(delay_s=0)).host("a")
        join = host.network._join

        def join_with_bug(*ends):
            near = join(*ends)
            for stream in (near, near.peer):
                original = getattr(stream, method)
                setattr(stream, method, types.MethodType(replacement(original), stream))
            return near

        host.network._join = join_with_bug
        yield host

    return network


def loses_data_on_cancellation(receive_into):
    async def receive(self, buffer):
        count = await receive_into(buffer)
        await checkpoint()
        return count

    return receive


def drops_short_buffers(send_vectored):
    async def send(self, buffers):
        await send_vectored([buffer for buffer in buffers if len(buffer) != 3])

    return send


def does_not_wake_waiters(close):
    def close_without_waking(self):
        self.wake = lambda: None
        close()

    return close_without_waking


@pytest.mark.parametrize(
    ("network", "check"),
    [
        (
            with_planted_bug("receive_into", loses_data_on_cancellation),
            "a_cancelled_receive_loses_nothing",
        ),
        (with_planted_bug("send_vectored", drops_short_buffers), "all_bytes_arrive_in_order"),
        (with_planted_bug("close", does_not_wake_waiters), "closing_wakes_who_waits"),
    ],
)
@pytest.mark.slow
async def test_a_contract_violation_names_its_check(network, check):
    with pytest.raises(AssertionError) as caught:
        await check_stream(network, timeout_seconds=2.0)
    assert check in str(caught.value) + "".join(getattr(caught.value, "__notes__", []))
