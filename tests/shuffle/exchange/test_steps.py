"""When the collected rows of an exchange leave, and how much memory they take. In virtual time."""

import anyio
import pyarrow as pa
import pytest

from laminar import (
    Barrier,
    BroadcastPartitioner,
    CheckpointBarrier,
    Data,
    End,
    HashPartitioner,
    RangePartitioner,
    RoundRobinPartitioner,
    SinglePartitioner,
    Watermark,
)
from laminar.arrow.codec import size_of
from laminar.shuffle.exchange.steps import LINGER_S
from laminar.shuffle.network_memory import NetworkMemory
from tests.shuffle.exchange.stepping import (
    CONSUMERS,
    DELAY_S,
    by_parity,
    fabric_of,
    keyed,
    settle,
    simulated,
)
from tests.wiring import KIB, MIB

AT_ONCE_S = 1.5 * DELAY_S

PARTITIONERS = {
    "hash": lambda: HashPartitioner(["key"], CONSUMERS),
    "range": lambda: RangePartitioner(["key"], CONSUMERS, pa.table({"key": [100]})),
    "custom": by_parity,
    "rows": lambda: RoundRobinPartitioner(CONSUMERS),
    "batches": lambda: RoundRobinPartitioner(CONSUMERS, by="batches"),
    "broadcast": lambda: BroadcastPartitioner(CONSUMERS),
    "single": lambda: SinglePartitioner("b"),
    "local": lambda: by_parity(("a", "b")),
}


@pytest.mark.parametrize("kind", PARTITIONERS)
@simulated
async def test_a_step_places_rows_as_splitting_each_batch_would(simulation, kind):
    reference = PARTITIONERS[kind]()
    expected = {node: [] for node in reference.nodes}
    async with fabric_of(simulation, PARTITIONERS[kind]()) as fabric:
        for start in range(0, 900, 3):
            await fabric.exchange.send(batch := keyed(start, 3))
            for index, part in reference.split(batch):
                expected[reference.nodes[index]] += sorted(part["row"].to_pylist())
        await fabric.finish()
        for node, rows in expected.items():
            assert fabric.rows(node) == rows
            assert len(fabric.batches(node)) <= 3
            assert fabric.messages(node)[-1] == End("x")


@pytest.mark.parametrize("kind", ["hash", "custom", "broadcast", "local"])
@simulated
async def test_a_lone_batch_leaves_at_once_also_after_a_burst(simulation, kind):
    async with fabric_of(simulation, PARTITIONERS[kind]()) as fabric:
        await fabric.hold_rows()
        for start in range(12, 32, 4):
            await anyio.sleep(3 * LINGER_S)
            sent_at = anyio.current_time()
            await fabric.exchange.send(keyed(start))
            await anyio.sleep(AT_ONCE_S)
            arrivals = fabric.arrivals()
            assert all(arrivals[row] - sent_at < AT_ONCE_S for row in range(start, start + 4))


@pytest.mark.parametrize("has_watermarks", [False, True])
@pytest.mark.parametrize("after_burst", [False, True])
@simulated
async def test_a_request_that_waits_for_each_answer_never_lingers(
    simulation, has_watermarks, after_burst
):
    async with fabric_of(simulation, SinglePartitioner("b")) as fabric:
        asking, answering = (
            fabric.cluster.running[node].exchange("back", SinglePartitioner("a"), inputs=["b"])
            for node in "ab"
        )
        await answering.send(keyed(0))
        await anext(asking)
        if after_burst:
            await fabric.hold_rows()
        rounds_s = []
        for row in range(100, 120):
            began = anyio.current_time()
            await fabric.exchange.send(keyed(row, 1))
            if has_watermarks:
                await fabric.exchange.watermark(row)
            await fabric.cluster.until(lambda row=row: row in fabric.rows("b"))
            await answering.send(keyed(row, 1))
            await anext(asking)
            rounds_s.append(anyio.current_time() - began)
        assert max(rounds_s[2 * after_burst :]) < 2 * AT_ONCE_S


@pytest.mark.parametrize("pause_s", [LINGER_S / 30, LINGER_S / 3, LINGER_S * 0.99])
@simulated
async def test_no_row_waits_longer_than_the_linger_time_without_a_flush(simulation, pause_s):
    async with fabric_of(simulation) as fabric:
        sent_at = {}
        for row in range(100):
            sent_at[row] = anyio.current_time()
            await fabric.exchange.send(keyed(row, 1))
            if row % 2:
                await anyio.sleep(pause_s)
        await settle()
        arrivals = fabric.arrivals()
        waits_s = [arrivals[row] - time for row, time in sent_at.items()]
        assert LINGER_S / 2 < max(waits_s) < LINGER_S + AT_ONCE_S


@simulated
async def test_a_watermark_after_each_batch_shares_its_step(simulation):
    async with fabric_of(simulation) as fabric:
        for start in range(0, 2000, 4):
            await fabric.exchange.send(keyed(start))
            await fabric.exchange.watermark(start + 4)
            await anyio.sleep(LINGER_S / 100)
        await settle()
        for node in CONSUMERS:
            assert fabric.sender.statistics().peers[node].frames_sent < 25
            watermark = 0
            for message in fabric.messages(node):
                if isinstance(message, Watermark):
                    watermark = message.timestamp
                else:
                    assert min(message.batch["row"].to_pylist()) >= watermark
            assert watermark == 2000
        assert fabric.all_rows() == list(range(2000))


@simulated
async def test_a_barrier_follows_the_held_rows_and_watermark_at_once(simulation):
    barrier = CheckpointBarrier(1, 1)
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        await fabric.exchange.watermark(9)
        await fabric.exchange.watermark(7)
        await fabric.exchange.barrier(barrier)
        await anyio.sleep(AT_ONCE_S)
        assert fabric.rows("b") == list(range(0, 12, 2))
        assert fabric.messages("b")[-2:] == [Watermark(9, "x"), Barrier(barrier, "x")]


@simulated
async def test_a_flush_of_the_sender_delivers_held_rows_without_lingering(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        began = anyio.current_time()
        await fabric.sender.flush()
        assert anyio.current_time() - began < LINGER_S
        assert fabric.all_rows() == list(range(12))


@simulated
async def test_the_exit_of_the_sender_delivers_held_rows(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.exchange.aclose()
        fabric.cluster.configs["d"] = fabric.cluster.configs["a"]
        fabric.cluster.incarnations["d"] = 0
        only_b = SinglePartitioner("b")
        incoming = fabric.cluster.running["b"].exchange("y", only_b, inputs=["d"])
        async with fabric.cluster.process("d") as process:
            exchange = process.exchange("y", only_b, inputs=["d"])
            for row in range(5):
                await exchange.send(keyed(row, 1))
            assert exchange._steps.pending.size_bytes
        rows = []
        while len(rows) < 5:
            rows += (await anext(incoming))[1].batch["row"].to_pylist()
        assert rows == list(range(5))


@simulated
async def test_held_rows_count_as_the_senders_memory_until_they_are_consumed(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        before = fabric.sender.statistics().memory_bytes
        await fabric.exchange.send(batch := keyed(12, 1000))
        assert fabric.sender.statistics().memory_bytes - before >= batch.nbytes
        await settle()
        assert fabric.sender.statistics().memory_bytes == 0


@simulated
async def test_a_failed_exchange_frees_its_held_rows(simulation):
    async with fabric_of(simulation) as fabric:
        await fabric.hold_rows()
        fabric.exchange.fail(ValueError("broken"))
        with pytest.raises(ValueError, match="broken"):
            await fabric.exchange.send(keyed(12))
        await settle()
        assert fabric.sender.statistics().memory_bytes == 0


@pytest.mark.parametrize("is_impatient", [False, True])
@pytest.mark.parametrize("limit", ["window", "budget"])
@pytest.mark.parametrize("kind", ["custom", "broadcast", "local"])
@simulated
async def test_a_stalled_consumer_bounds_the_accepted_rows(simulation, kind, limit, is_impatient):
    """All rows go to one node. An impatient caller cancels each call that waits, and goes on."""
    settings = {"window_bytes": 128 * KIB}
    if limit == "budget":
        settings["network_memory_bytes"] = MIB
        settings["window_bytes"] = 128 * KIB if kind != "custom" else 16 * MIB
    async with fabric_of(simulation, PARTITIONERS[kind](), **settings) as fabric:
        fabric.stalled.add(stalled := fabric.partitioner.nodes[0])
        send_bytes = NetworkMemory.of(fabric.sender.config).send_bytes
        bytes_max = min(2 * settings["window_bytes"], send_bytes)
        accepted = []
        for start in range(0, 150 * 256, 256):
            with anyio.move_on_after(0.02) as scope:
                await fabric.exchange.send(keyed(start, 256, key=0))
                accepted += range(start, start + 256)
            assert fabric.sender.statistics().memory_bytes <= bytes_max
            if scope.cancelled_caught and not is_impatient:
                break
        fabric.resume()
        await fabric.finish()
        rows = fabric.rows(stalled)
        assert 16 * len(rows) <= bytes_max
        assert rows == sorted(set(rows))
        assert set(rows) >= set(accepted)
        assert max(map(len, fabric.batches(stalled))) > 256


@simulated
async def test_empty_batches_do_not_pile_up(simulation):
    async with fabric_of(simulation, window_bytes=16 * KIB) as fabric:
        await fabric.hold_rows()
        for _ in range(500):
            await fabric.exchange.send(keyed(0, 0))
            assert fabric.held_bytes <= 16 * KIB
        await fabric.finish()
        assert fabric.all_rows() == list(range(12))
        assert all(map(len, fabric.batches("b")))


@pytest.mark.parametrize("nodes", [("b", "c"), ("a", "b")])
@simulated
async def test_held_watermarks_wait_for_a_stalled_consumer(simulation, nodes):
    async with fabric_of(simulation, by_parity(nodes), control_frames_max=4) as fabric:
        fabric.stalled.add(nodes[0])
        with anyio.move_on_after(1) as scope:
            for row in range(1000):
                await fabric.exchange.send(keyed(row, 1, key=1))
                await fabric.exchange.watermark(row)
                await anyio.sleep(LINGER_S / 40)
        assert scope.cancelled_caught
        fabric.resume()
        await fabric.finish()
        assert sum(isinstance(each, Watermark) for each in fabric.messages(nodes[0])) <= 8


@simulated
async def test_a_stalled_consumer_does_not_stop_the_rows_of_another(simulation):
    async with fabric_of(simulation, window_bytes=32 * KIB) as fabric:
        fabric.stalled.add("b")
        with anyio.move_on_after(1) as scope:
            for start in range(0, 100_000, 100):
                await fabric.exchange.send(keyed(start, 100, key=0))
        assert scope.cancelled_caught
        for start in range(0, 10_000, 100):
            await fabric.exchange.send(keyed(start, 100, key=1))
        await settle()
        assert fabric.rows("c") == list(range(10_000))


@simulated
async def test_a_large_batch_that_waits_for_credit_is_not_starved_by_steps(simulation):
    async with fabric_of(simulation, window_bytes=64 * KIB) as fabric:
        large = keyed(-3500, 3500, key=0)
        assert 48 * KIB < size_of(large) < 64 * KIB

        async def trickle():
            for start in range(0, 40_000, 200):
                await fabric.exchange.send(keyed(start, 200, key=0))
                await anyio.sleep(DELAY_S / 2)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(trickle)
            await anyio.sleep(LINGER_S / 2)
            await fabric.exchange.send(large)
        await fabric.finish()
        assert len(fabric.rows("b")) == 43_500
        assert fabric.rows("b").index(-1) < 20_000


@simulated
async def test_tasks_that_share_an_exchange_keep_their_own_order(simulation):
    async with fabric_of(simulation, window_bytes=16 * KIB) as fabric:

        async def produce(first):
            for start in range(first, first + 1200, 60):
                batches = [keyed(row, 20) for row in range(start, start + 60, 20)]
                if simulation.rng.random() < 0.5:
                    await fabric.exchange.send(pa.Table.from_batches(batches))
                else:
                    for batch in batches:
                        await fabric.exchange.send(batch)
                await anyio.sleep(simulation.rng.uniform(0, DELAY_S))

        async with anyio.create_task_group() as tasks:
            for first in range(0, 4800, 1200):
                tasks.start_soon(produce, first)
        await fabric.finish()
        by_task = sorted(fabric.rows("b"), key=lambda row: row // 1200)
        assert by_task == list(range(0, 4800, 2))
        steps = (each.batch for each in fabric.messages("b") if isinstance(each, Data))
        assert any(len(set(step["row"].to_numpy() // 1200)) > 1 for step in steps)
