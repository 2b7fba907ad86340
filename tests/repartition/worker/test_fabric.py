from contextlib import asynccontextmanager
from itertools import pairwise

import anyio
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar import ShuffleReceiver, ShuffleSender
from laminar.arrow.codec import BatchDecoder, BatchEncoder
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.repartition.scheduler import Read
from laminar.repartition.worker.deliveries import ReadEnd, decode, encode_ends, encode_rows
from laminar.repartition.worker.fabric import Fabric, node_name
from laminar.repartition.worker.router import Part
from tests.wiring import TEST_LIMIT_S

RUNS = st.lists(st.tuples(st.integers(0, PARTITIONS_MAX), st.integers(1, 5)), min_size=1)


@given(st.lists(st.tuples(st.integers(0, 2**40), st.booleans(), RUNS), min_size=1), st.data())
def test_rows_keep_their_labels_when_batches_are_coalesced_and_split(parts, data):
    expected, batches = [], []
    for read, first, runs in parts:
        partitions, lengths = np.array(runs).T
        numbers = range(len(expected), len(expected) + lengths.sum())
        part = Part(1, pa.record_batch({"7": numbers}), partitions, np.cumsum(lengths))
        batches.append(encode_rows(part, read, first=first))
        labels = zip(np.repeat(partitions, lengths).tolist(), numbers, strict=True)
        expected += [(read, first, *label) for label in labels]
    whole, found = pa.concat_batches(batches), []
    cuts = sorted({0, len(whole), *data.draw(st.lists(st.integers(0, len(whole))))})
    encoder, decoder = BatchEncoder(1 << 20), BatchDecoder(1 << 20, validate_full=True)
    for start, stop in pairwise(cuts):
        body = encoder.encode(whole.slice(start, stop - start))
        for rows in decode(decoder.decode(b"".join(body.buffers), body.starts)):
            assert rows.batch.schema == pa.schema({"7": pa.int64()})
            for partition, low, high in rows.runs:
                numbers = rows.batch["7"][low:high].to_pylist()
                found += [(rows.read, rows.first, partition, it) for it in numbers]
    assert found == expected


def test_ends_are_decoded_one_by_one():
    ends = [ReadEnd(1, 2, 0), ReadEnd(2**40, 2**33, 5)]
    assert list(decode(encode_ends(ends))) == ends


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def end_read(fabric, number, to):
    """Send the end of a read to those of its receivers that remain."""
    with fabric.receivers(Read(number, 0, (to,))) as receivers:
        for worker in receivers:
            await fabric.send(worker, encode_ends([ReadEnd(number, 0, 0)]))


@asynccontextmanager
async def worker(number, incarnation=1):
    """The sender and receiver of a worker."""
    name = node_name(number)
    async with (
        ShuffleReceiver.bind(name, incarnation=incarnation) as receiver,
        ShuffleSender(name, incarnation=incarnation) as sender,
    ):
        yield sender, receiver


async def test_a_replacement_gets_only_the_reads_that_start_after_the_loss():
    reports = []

    def fabric(own, *peers):
        return Fabric(*own, peers, lambda *report: reports.append(report))

    async with worker(0) as node:
        here = node[1].local_addr
        async with worker(1) as leaving:
            peers = (here, 1), (leaving[1].local_addr, 1)
            survivor, lost = fabric(node, *peers), fabric(leaving, *peers)
            await end_read(survivor, 0, to=1)
            assert await anext(aiter(lost)) == (0, ReadEnd(0, 0, 0))
        with (
            survivor.receivers(Read(1, 0, (0, 1))) as one,
            survivor.receivers(Read(2, 0, (1,))) as two,
        ):
            survivor.forget(1, reads=4)
            assert (one, two) == ({0}, set())
        async with worker(1, incarnation=2) as returning:
            replacement = fabric(returning, (here, 1), (returning[1].local_addr, 2))
            survivor.readmit(1, 2, returning[1].local_addr)
            for read in (3, 4):  # the first one was assigned before the loss
                await end_read(survivor, read, to=1)
            assert await anext(aiter(replacement)) == (0, ReadEnd(4, 0, 0))
            await end_read(replacement, 5, to=0)
            assert await anext(aiter(survivor)) == (1, ReadEnd(5, 0, 0))
    assert reports == []


async def test_a_send_to_a_worker_that_is_being_replaced_does_not_block():
    async with worker(0) as node:
        fabric = Fabric(*node, [(node[1].local_addr, 1), ("", 1)], pytest.fail)
        with anyio.fail_after(TEST_LIMIT_S):
            await end_read(fabric, 0, to=1)
        assert fabric.traffic()[0] == 0


async def test_a_worker_that_leaves_unexpectedly_is_reported():
    reported = anyio.Event()

    def report(worker, incarnation, reason):
        assert (worker, incarnation) == (1, 3)
        assert "left" in reason
        reported.set()

    async def receive(fabric):
        async for _ in fabric:
            pass

    async with worker(0) as node, anyio.create_task_group() as tasks:
        async with worker(1, incarnation=3) as leaving:
            peers = (node[1].local_addr, 1), (leaving[1].local_addr, 3)
            tasks.start_soon(receive, Fabric(*node, peers, report))
            await end_read(Fabric(*leaving, peers, report), 0, to=0)
        with anyio.fail_after(TEST_LIMIT_S):
            await reported.wait()
        tasks.cancel_scope.cancel()
