"""A failed link is reported without another send, and the error names it."""

from contextlib import AsyncExitStack

import anyio
import pytest

from laminar import Data, Exchange, HashPartitioner, ShuffleConfig, ShuffleReceiver, ShuffleSender
from laminar.errors import PeerLostError, PeerRestartedError, PeerUnreachableError
from laminar.shuffle.exchange.outbound_losses import OutboundLosses
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.wiring import numbered, rows_of

CONFIG = ShuffleConfig()
DETECTED_S = CONFIG.keepalive_timeout_s + 2 * CONFIG.keepalive_interval_s
LINK = "TCP from a to b at b:1: "


async def open_node(stack, network, name):
    host = network.host(name)
    receiver = await stack.enter_async_context(
        ShuffleReceiver.bind(name, f"{name}:1", network=host)
    )
    sender = await stack.enter_async_context(ShuffleSender(name, network=host))
    for peer in "ab":
        sender.register_peer(peer, f"{peer}:1")
    return lambda partitioner: Exchange(
        "rows", sender=sender, receiver=receiver, partitioner=partitioner
    )


async def open_exchanges(stack, network):
    nodes = [await open_node(stack, network, name) for name in "ab"]
    partitioner = HashPartitioner([numbered(0, 1).schema.names[0]], ["a", "b"])
    return [await stack.enter_async_context(node(partitioner)) for node in nodes]


async def drain(exchange):
    return [row async for _, it in exchange if isinstance(it, Data) for row in rows_of(it.batch)]


FAULTS = {
    "refused": (lambda network: network.refuse("a", "b"), "connection refused"),
    "one way": (lambda network: network.cut("a", "b", one_way=True), "no answer"),
    "other way": (lambda network: network.cut("b", "a", one_way=True), "no answer"),
    "large packets": (lambda network: network.drop_large("a", "b", 1280), "MTU"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_consumer_gets_a_loss_after_the_last_send(fault, caplog):
    inject, remedy = FAULTS[fault]

    async def scenario(simulation):
        inject(simulation.network)
        async with AsyncExitStack() as stack:
            a, _ = await open_exchanges(stack, simulation.network)
            await a.send(numbered(0, 5000))
            await a.end()
            with (
                anyio.fail_after(CONFIG.reconnect_timeout_s + DETECTED_S),
                pytest.raises((PeerLostError, PeerUnreachableError)) as raised,
            ):
                await drain(a)
        return raised.value

    error = simulate(1, scenario).result
    assert error.peer == "b"
    assert LINK in str(error)
    assert remedy in str(error)
    assert f"may not have arrived: {error}" in caplog.text


def test_a_loss_that_a_send_raises_does_not_fail_the_consumer():
    async def scenario(simulation):
        simulation.network.refuse("a", "b")
        async with AsyncExitStack() as stack:
            a, _ = await open_exchanges(stack, simulation.network)
            tasks = await stack.enter_async_context(anyio.create_task_group())
            tasks.start_soon(drain, a)
            with pytest.raises(PeerUnreachableError):  # noqa: PT012 - by any of the sends
                while True:
                    await a.send(numbered(0, 100))
                    await anyio.sleep(1)
            await anyio.sleep(100)
            tasks.cancel_scope.cancel()

    simulate(1, scenario)


async def run_inline(function, *arguments, **_):
    """Replaces ``to_thread.run_sync``: virtual time would jump while a thread works."""
    return function(*arguments)


def test_a_shuffle_does_not_finish_while_its_rows_are_undelivered(caplog, monkeypatch):
    monkeypatch.setattr(anyio.to_thread, "run_sync", run_inline)

    async def scenario(simulation):
        simulation.network.refuse("a", "b")
        rows = numbered(0, 100)
        settings = {"nodes": ["a", "b"], "partitions": 4, "memory_limit": "1MiB"}
        settings |= {"by": rows.schema.names[0], "spill_dir": None, "hash": "laminar"}

        async def run(name, exchange):
            started = anyio.current_time()
            with pytest.raises(PeerUnreachableError, match=LINK):  # noqa: PT012 - at either call
                async with PartitionedShuffle(name, exchange, 10, **settings) as shuffle:
                    await shuffle.insert(rows.slice(0, 0))
                    await shuffle.finish()
            assert anyio.current_time() - started < 35

        async with AsyncExitStack() as stack:
            a, b = [await open_node(stack, simulation.network, name) for name in "ab"]
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(run, "b", b)
                tasks.start_soon(run, "a", a)

    simulate(1, scenario)
    assert "can connect to TCP b:1" in caplog.text


def test_closing_sender_does_not_report_a_black_hole_as_busy(caplog):
    async def scenario(simulation):
        network = simulation.network
        network.drop_large("a", "b", 1280)
        async with ShuffleReceiver.bind("b", "b:1", network=network.host("b")):
            with pytest.raises(PeerLostError, match=f"{LINK}.*MTU"):  # noqa: PT012 - by leaving
                async with ShuffleSender("a", network=network.host("a")) as sender:
                    sender.register_peer("b", "b:1")
                    await sender.send_to("b", Data(numbered(0, 5000)))

    simulate(1, scenario)
    assert "busy" not in caplog.text


@pytest.mark.parametrize("fault", ["healed", "slow"])
def test_a_link_that_progresses_keeps_its_peer(fault):
    async def scenario(simulation):
        network = simulation.network
        if fault == "slow":
            network.faults = Faults(slow_reader=1, slow_bytes_per_s=300, segment_bytes=256)
        else:
            network.drop_large("a", "b", 1280)
        async with AsyncExitStack() as stack:
            a, b = await open_exchanges(stack, network)
            await a.send(numbered(0, 5000))
            await a.end()
            await b.end()
            await anyio.sleep(10)
            network.heal("a", "b")
            assert sorted(await drain(b) + await drain(a)) == list(range(5000))

    simulate(1, scenario)


@pytest.mark.parametrize(
    ("readmitted", "error", "consumed", "raised"),
    [
        (False, PeerLostError, 99, False),
        (True, PeerLostError, 6, False),
        (True, PeerRestartedError, 7, False),
        (True, PeerLostError, 7, True),
    ],
)
def test_the_failure_of_an_input_is_not_raised_twice(readmitted, error, consumed, raised):
    losses, loss = OutboundLosses(grace_s=3), error(peer="b")
    losses.input_failed("b")
    if readmitted:
        losses.readmit("b", queued=7)
    losses.add(loss, consumed, now=0)
    assert losses.take(3, lambda _: True, lambda _: False) is (loss if raised else None)


def test_a_loss_waits_for_an_input_that_is_reconnecting():
    losses, loss = OutboundLosses(grace_s=3), PeerLostError(peer="b")
    losses.add(loss, 0, now=0)
    assert losses.take(2, lambda _: True, lambda _: False) is None
    assert losses.take(3, lambda _: True, lambda _: True) is None
    assert losses.deadline == 6
    assert losses.take(6, lambda _: True, lambda _: False) is loss
