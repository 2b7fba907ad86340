"""Inputs that are idle, and consumers that stop receiving."""

import random
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import anyio
import pyarrow as pa
import pytest

from laminar import (
    ChannelClosedError,
    CheckpointBarrier,
    ConfigError,
    Data,
    Exchange,
    PeerRestartedError,
    ShuffleConfig,
    ShuffleReceiver,
    ShuffleSender,
    SinglePartitioner,
    Watermark,
)
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.shuffle.endpoints import NODES, SMALL, by_row, cluster
from tests.wiring import KIB, eventually, limited, numbered, rows_of


@asynccontextmanager
async def pair():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, "ab", SMALL)
        yield [node.exchange(partitioner=by_row(["a", "b"])) for node in nodes.values()]


@limited
async def test_an_idle_input_holds_the_watermark_again_once_it_repeats_its_own():
    async with pair() as (a, b), a, b:
        await a.watermark(1)
        await a.idle()
        await b.watermark(5)
        while await anext(b) != (None, Watermark(5, "orders")):
            pass
        await a.watermark(1)
        await a.send(numbered(1, 1))
        assert isinstance((await anext(b))[1], Data)
        await b.watermark(9)
        await a.watermark(7)
        assert await anext(b) == (None, Watermark(7, "orders"))


@limited
async def test_an_idle_input_refuses_rows_until_its_next_watermark():
    async with pair() as (a, b), a, b:
        await a.idle()
        await a.send(numbered(0, 0))
        with pytest.raises(ConfigError, match=r"call watermark\(\) first"):
            await a.send(numbered(0, 2))
        await a.watermark(1)
        await a.send(numbered(2, 2))
        await a.end()
        await b.end()
        assert [rows_of(m.batch) async for _, m in b if isinstance(m, Data)] == [[], [3]]


@limited
async def test_a_stream_is_not_read_once_no_consumer_needs_rows():
    def endless():
        while True:
            yield numbered(0, 10, KIB)

    async with pair() as (a, b), a, b, anyio.create_task_group() as tasks:

        async def produce():
            await a.send(pa.RecordBatchReader.from_batches(numbered(0, 1, 1).schema, endless()))
            await a.end()

        tasks.start_soon(produce)
        await b.end()
        await anext(a)
        a.stop_receiving()
        assert [event async for event in a] == []
        assert a.needs_rows
        b.stop_receiving()
    assert not a.needs_rows


@limited
async def test_an_error_after_the_stop_is_raised_at_the_exit():
    async with pair() as (a, b), b:
        await a.end()
        await b.send(numbered(0, 1))
        while not isinstance((await anext(a))[1], Data):
            pass
        a.stop_receiving()
        b.fail(ValueError("bad input"))
        with pytest.raises(ChannelClosedError, match="bad input"):
            await a.__aexit__(None, None, None)


@limited
async def test_the_exit_of_a_stopped_consumer_waits_for_its_own_producer():
    async def produce():
        await anyio.wait_all_tasks_blocked()
        await a.send(numbered(0, 4))
        await a.end()

    async with pair() as (a, b), b:
        await b.end()
        async with anyio.create_task_group() as tasks, a:
            tasks.start_soon(produce)
            a.stop_receiving()
        assert [rows_of(m.batch) async for _, m in b if isinstance(m, Data)] == [[1, 3]]


@limited
async def test_a_dismissed_consumer_needs_no_rows():
    async with pair() as (a, b), b, a:
        a.stop_receiving()
        assert a.needs_rows
        a.dismiss("b")
        assert not a.needs_rows
        await a.end()


CONFIG = ShuffleConfig(window_bytes=600, target_frame_bytes=300, coalesce_bytes=1)


@asynccontextmanager
async def simulated(
    simulation, name, partitioner, inputs, config=CONFIG, incarnation=1, open_senders=None
):
    options = {
        "network": simulation.network.host(name),
        "rng": simulation.rng,
        "config": config,
        "incarnation": incarnation,
    }
    async with ShuffleReceiver(name, f"{name}:1", **options) as receiver:
        async with ShuffleSender(name, **options) as sender:
            for peer in (*NODES, "d"):
                sender.register_peer(peer, f"{peer}:1")
            async with Exchange(
                "x", sender=sender, receiver=receiver, partitioner=partitioner, inputs=inputs
            ) as exchange:
                yield exchange
        if open_senders is not None:
            # A reset can lose a receiver's last credit, so the receiver stays to repeat it.
            open_senders.remove(name)
            await eventually(lambda: not open_senders)


async def produce_while_needed(exchange, rows):
    for start in range(0, rows, 6):
        if not exchange.needs_rows:
            break
        await exchange.send(numbered(start, 6))
        await exchange.barrier(CheckpointBarrier(start))
        await anyio.sleep(0.001)
    await exchange.end()


def check_limits(seed):
    """Consumers without a limit get every row. If all have one, endless senders end."""
    rng = random.Random(seed)
    inputs = rng.sample([*NODES, "d"], rng.randint(1, 4))
    limits = {name: rng.choice((None, 0, 1, 20)) for name in NODES}
    rows = 90 if None in limits.values() else 10**9
    config = replace(CONFIG, network_memory_bytes=rng.choice((2000, 10**6)))
    received = {name: [] for name in NODES}
    open_senders = {*NODES, *inputs}

    async def run(simulation, name):
        await anyio.sleep(rng.choice((0, 0.1)))
        async with (
            simulated(
                simulation, name, by_row(NODES), inputs, config, open_senders=open_senders
            ) as exchange,
            anyio.create_task_group() as tasks,
        ):
            if name in inputs:
                tasks.start_soon(produce_while_needed, exchange, rows)
            if limits.get(name) == 0:
                exchange.stop_receiving()
            async for _, message in exchange:
                if isinstance(message, Data):
                    received[name] += rows_of(message.batch)
                    if limits[name] is not None and len(received[name]) >= limits[name]:
                        exchange.stop_receiving()
                        break

    async def scenario(simulation):
        async with anyio.create_task_group() as tasks:
            for name in sorted({*NODES, *inputs}):
                tasks.start_soon(run, simulation, name)

    faults = Faults(delay_s=0.002, reset=rng.choice((0.0, 0.4)), reset_bytes_max=3000)
    outcome = simulate(seed, scenario, faults=faults, limit_s=100)
    for index, name in enumerate(NODES):
        if limits[name] is None:
            assert sorted(received[name]) == sorted([*range(index, rows, 3)] * len(inputs))
        else:
            assert limits[name] <= len(received[name]) < limits[name] + 20
    return outcome.digest


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.slow
def test_consumers_with_a_limit_do_not_affect_the_others(seed):
    assert check_limits(seed) == check_limits(seed)  # the seed reproduces a failure


def test_a_consumer_that_restarts_after_its_stop_learns_that_rows_were_omitted():
    async def scenario(simulation):
        network, to_b = simulation.network, SinglePartitioner("b")
        async with simulated(simulation, "a", to_b, ["a"]) as source:
            with anyio.CancelScope() as first_incarnation:
                async with simulated(simulation, "b", to_b, ["a"]) as consumer:
                    consumer.stop_receiving()
                    await eventually(lambda: not source.needs_rows)
                    network.host("b").crash()
                    first_incarnation.cancel()
            await source.send(numbered(0, 5))
            async with simulated(simulation, "b", to_b, ["a"], incarnation=2) as consumer:
                await anyio.sleep(5)  # in virtual time: the channel resumes, with nothing lost
                await source.end()
                with pytest.raises(PeerRestartedError, match="omitted rows"):
                    await anext(consumer)

    simulate(0, scenario, limit_s=100)
