"""Steps stay large, and within the memory limits, with many peers, dictionaries or views."""

import anyio
import pyarrow as pa
import pytest

from laminar import HashPartitioner, RoundRobinPartitioner, SinglePartitioner
from tests.shuffle.exchange.stepping import fabric_of, keyed, settle, simulated
from tests.wiring import KIB, MIB

PEERS = [f"p{number}" for number in range(40)]
BATCHES, ROWS = 400, 2048
SETTINGS = {"network_memory_bytes": 16 * MIB, "window_bytes": 8 * MIB}


@simulated
async def test_a_short_budget_does_not_shorten_the_steps(simulation):
    async with fabric_of(simulation, HashPartitioner(["key"], PEERS), **SETTINGS) as fabric:
        fabric.consuming_s = 0.002
        for number in range(BATCHES):
            await fabric.exchange.send(keyed(number * ROWS, ROWS))
        await fabric.finish()
        assert fabric.all_rows() == list(range(BATCHES * ROWS))
        assert max(len(fabric.batches(peer)) for peer in PEERS) <= 12


@simulated
async def test_stalled_peers_that_hold_the_budget_do_not_stop_the_rows_of_others(simulation):
    partitioner = HashPartitioner(["key"], PEERS, len(PEERS), placement=range(len(PEERS)))
    async with fabric_of(simulation, partitioner, **SETTINGS) as fabric:
        fabric.stalled.add(PEERS[0])
        parts = dict(partitioner.split(keyed(0, 1000)))
        with anyio.move_on_after(1):
            while True:
                await fabric.exchange.send(keyed(0, ROWS, parts[0]["key"][0].as_py()))
        others = keyed(0, ROWS)
        others = others.filter(partitioner.vnodes(others) > 0)
        for _ in range(20):
            await fabric.exchange.send(others)
        await settle()
        assert sum(len(fabric.rows(peer)) for peer in PEERS[1:]) == 20 * len(others)


def with_own_dictionary(number, value_bytes):
    values = pa.array([bytes([number % 256]) * value_bytes + str(number).encode()])
    column = pa.DictionaryArray.from_arrays(pa.array([0] * 4), values)
    return keyed(4 * number).append_column("text", column)


@pytest.mark.parametrize("value_bytes", [30 * KIB, 200 * KIB, 600 * KIB])
@simulated
async def test_the_dictionaries_of_held_rows_count_towards_the_window(simulation, value_bytes):
    async with fabric_of(simulation, SinglePartitioner("b"), window_bytes=MIB) as fabric:
        fabric.stalled.add("b")
        accepted = 0
        with anyio.move_on_after(1):
            while accepted < 200:
                await fabric.exchange.send(with_own_dictionary(accepted, value_bytes))
                accepted += 1
        assert 0 < accepted * value_bytes <= 2 * (MIB + value_bytes)


@simulated
async def test_a_node_gets_only_the_dictionaries_of_its_own_batches(simulation):
    partitioner = RoundRobinPartitioner(PEERS[:4], by="batches")
    async with fabric_of(simulation, partitioner) as fabric:
        for number in range(100):
            await fabric.exchange.send(with_own_dictionary(number, KIB))
        await fabric.finish()
        for peer in partitioner.nodes:
            assert sum(len(batch["text"].dictionary) for batch in fabric.batches(peer)) == 25


@simulated
async def test_slices_of_a_large_view_column_share_steps(simulation):
    texts = pa.array([f"{number:01000}" for number in range(8000)], pa.string_view())
    rows = keyed(0, len(texts)).append_column("text", texts)
    async with fabric_of(simulation, HashPartitioner(["key"], PEERS[:2])) as fabric:
        for start in range(0, 400, 4):
            await fabric.exchange.send(rows.slice(start, 4))
        await fabric.finish()
        assert fabric.all_rows() == list(range(400))
        assert len(fabric.batches(PEERS[0])) <= 3


@simulated
async def test_large_shared_dictionaries_do_not_fill_the_local_window(simulation):
    batches = [with_own_dictionary(number, 2 * MIB) for number in range(2)]
    async with fabric_of(simulation, SinglePartitioner("a"), window_bytes=MIB) as fabric:
        fabric.stalled.add("a")
        for batch in batches * 10:
            await fabric.exchange.send(batch)
        fabric.resume()
        await fabric.finish()
        assert fabric.rows("a") == list(range(8)) * 10


@pytest.mark.parametrize(("has_dictionary", "frames"), [(False, 1), (True, 2)])
@simulated
async def test_a_batch_of_two_frames_stays_whole_unless_it_has_a_dictionary(
    simulation, has_dictionary, frames
):
    limits = {"window_bytes": MIB, "target_frame_bytes": 64 * KIB, "max_frame_bytes": 256 * KIB}
    batch = keyed(0, 7000)
    if has_dictionary:
        codes, values = pa.array([0] * len(batch), pa.int8()), pa.array([bytes(160 * KIB)])
        batch = batch.append_column("text", pa.DictionaryArray.from_arrays(codes, values))
    async with fabric_of(simulation, SinglePartitioner("b"), **limits) as fabric:
        await fabric.exchange.send(batch)
        await fabric.finish()
        assert (len(fabric.batches("b")), fabric.rows("b")) == (frames, list(range(7000)))
