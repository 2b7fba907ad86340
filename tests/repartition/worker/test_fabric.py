from contextlib import asynccontextmanager
from itertools import pairwise

import anyio
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from laminar import ShuffleReceiver, ShuffleSender
from laminar.partition.hash_partitioner import HashPartitioner, runs
from laminar.repartition.placement import owners
from laminar.repartition.scheduler import Read
from laminar.repartition.spec import PARTITIONS_MAX
from laminar.repartition.worker.fabric import BEGINS, ENDS, Fabric, Router, marked, node_name
from tests.wiring import TEST_LIMIT_S


@given(st.integers(1, 5), st.integers(1, 40), st.integers(0, 300))
@example(40, 40, 900)
@example(1000, PARTITIONS_MAX, 3000)
def test_parts_are_whole_in_order_and_independent(workers, partitions, rows):
    nodes = [f"n{i}" for i in range(workers)]
    placement = owners(partitions, workers)
    hashing = HashPartitioner(["k"], nodes, vnodes=partitions, placement=placement)
    batch = pa.record_batch(
        {"k": np.arange(rows) // 3, "s": pa.array([f"row {i}" for i in range(rows)], pa.string())}
    )
    router = Router(hashing)
    router.to = set(range(workers))
    parts = router.split(batch)
    found = [(partition, row) for _, part in parts for partition, row in _rows(hashing, part)]
    expected = zip(hashing.vnodes(batch).tolist(), batch.to_pylist(), strict=True)
    assert sorted(found, key=str) == sorted(expected, key=str)
    for owner, part in parts:
        partitions_in_order = [partition for partition, _, _ in runs(hashing.vnodes(part))]
        assert partitions_in_order == sorted(set(partitions_in_order))
        assert {placement[partition] for partition in partitions_in_order} == {owner}
        assert part.get_total_buffer_size() <= part.nbytes + 64 * part.num_columns


def _rows(hashing, part):
    return zip(hashing.vnodes(part).tolist(), part.to_pylist(), strict=True)


@given(st.integers(1, 5), st.integers(1, 40), st.data())
def test_rows_that_are_there_are_left_out_however_batches_are_cut(workers, partitions, data):
    nodes = [f"n{i}" for i in range(workers)]
    placement = owners(partitions, workers)
    hashing = HashPartitioner(["k"], nodes, vnodes=partitions, placement=placement)
    whole = pa.record_batch({"k": np.arange(300) // 3})
    there = data.draw(st.dictionaries(st.integers(0, partitions - 1), st.integers(0, 20)))
    router = Router(hashing)
    router.to = data.draw(st.sets(st.integers(0, workers - 1)))
    router.begin(0, there)
    found = {}
    cuts = sorted({0, 300, *data.draw(st.lists(st.integers(0, 300), max_size=5))})
    for start, stop in pairwise(cuts):
        for _, part in router.split(whole.slice(start, stop - start)):
            for partition, row in _rows(hashing, part):
                found.setdefault(partition, []).append(row["k"])
    for partition in range(partitions):
        rows = whole["k"].to_numpy()[hashing.vnodes(whole) == partition].tolist()
        wanted = rows[there.get(partition, 0) :] if placement[partition] in router.to else []
        assert found.get(partition, []) == wanted


@pytest.fixture
def anyio_backend():
    return "asyncio"


BATCH = pa.record_batch({"k": list(range(40))})


async def _next_rows(arrivals, marks, rows):
    """What comes until so many marks and rows have: by kind, and the number of rows."""
    seen, count = [], 0
    async for _, batch in arrivals:
        found = marked(batch)
        if found is not None:
            seen.append(found)
        count += batch.num_rows
        if (len(seen), count) == (marks, rows):
            return seen
    raise AssertionError("the fabric ended")


@asynccontextmanager
async def worker(number, life=1):
    """The sender and receiver of a worker."""
    name = node_name(number)
    async with (
        ShuffleReceiver.bind(name, incarnation=life) as receiver,
        ShuffleSender(name, incarnation=life) as sender,
    ):
        yield sender, receiver


async def test_a_worker_comes_back_and_gets_what_begins_later():
    complaints = []

    def fabric(own, *peers):
        return Fabric(*own, peers, [["k"]], 2, lambda *complaint: complaints.append(complaint))

    async with worker(0) as node:
        here = node[1].local_addr
        async with worker(1) as leaving:
            peers = (here, 1), (leaving[1].local_addr, 1)
            stays, goes = fabric(node, *peers), fabric(leaving, *peers)
            arrivals = aiter(stays)
            await stays.begin(Read(0, 0, (0, 1)))
            await stays.send(BATCH)
            mine = int((stays._partitioners[0].vnodes(BATCH) == 0).sum())
            assert await _next_rows(arrivals, 1, mine) == [(BEGINS, 0)]
            assert await _next_rows(aiter(goes), 1, len(BATCH) - mine) == [(BEGINS, 0)]
        stays.forget(1, reads=2)
        await stays.send(BATCH)  # waits for nobody
        await stays.end(rows=80)
        assert await _next_rows(arrivals, 1, mine) == [(ENDS, 80)]
        async with worker(1, life=2) as returning:
            back = fabric(returning, (here, 1), (returning[1].local_addr, 2))
            stays.readmit(1, 2, returning[1].local_addr)
            for read in (1, 2):  # the first one was ordered before the loss
                await stays.begin(Read(read, read, (0, 1)))
                await stays.send(BATCH)
                await stays.end(rows=40)
            assert await _next_rows(aiter(back), 2, len(BATCH) - mine) == [(BEGINS, 2), (ENDS, 40)]
            await back.begin(Read(3, 3, (0,)))
            await back.send(BATCH)
            assert (BEGINS, 3) in await _next_rows(arrivals, 5, 3 * mine)
    assert complaints == []


async def test_a_worker_that_is_being_replaced_is_not_waited_for():
    async with worker(0) as node:
        peers = (node[1].local_addr, 1), ("", 1)
        fabric = Fabric(*node, peers, [["k"]], 2, lambda *complaint: None)
        await fabric.begin(Read(0, 0, (0, 1)))
        await fabric.send(BATCH)
        mine = int((fabric._partitioners[0].vnodes(BATCH) == 0).sum())
        assert await _next_rows(aiter(fabric), 1, mine) == [(BEGINS, 0)]


async def test_a_worker_that_leaves_unasked_is_complained_of():
    complaints = anyio.Event()

    def complain(worker, life, reason):
        assert (worker, life) == (1, 3)
        assert "left" in reason
        complaints.set()

    async with worker(0) as node, anyio.create_task_group() as tasks:
        async with worker(1, life=3) as leaving:
            peers = (node[1].local_addr, 1), (leaving[1].local_addr, 3)
            stays = Fabric(*node, peers, [["k"]], 2, complain)
            tasks.start_soon(_next_rows, aiter(stays), 9, 9)
            goes = Fabric(*leaving, peers, [["k"]], 2, complain)
            await goes.begin(Read(0, 0, (0,)))
        with anyio.fail_after(TEST_LIMIT_S):
            await complaints.wait()
        tasks.cancel_scope.cancel()
