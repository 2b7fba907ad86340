"""Reads that advance by a stride share requests, and get the same rows as any other read."""

import random
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar.arrow.buffer import blocks
from laminar.shuffle.retained import output as stored_output
from laminar.shuffle.retained import store
from laminar.shuffle.retained.read_ahead import SEQUENCES_MAX, ReadAhead
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import GOSSIP, members, table
from tests.wiring import limited

EXPIRE = ReadAhead.expire


@pytest.fixture(autouse=True)
def no_expiry(monkeypatch):
    monkeypatch.setattr(ReadAhead, "expire", lambda _: None)


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


def write(node, partitions, rows=2000, first=0, **options):
    numbers = np.arange(rows) % partitions
    return node.write_shuffle(
        "s", table(rows, first), partition=numbers, partitions=partitions, **options
    )


def ids(node, outputs, partition):
    return node.read_shuffle(outputs, partition).read_all()["id"].to_pylist()


@pytest.fixture
def requests(nodes):
    """The method by which node a answers each request."""
    server = nodes[0]._retained._server
    with patch.object(server, "_respond", wraps=server._respond) as respond:
        yield respond


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_any_order_of_reads_gets_the_rows_of_each_partition(nodes, monkeypatch, seed):
    rng, count = random.Random(seed), 90
    monkeypatch.setattr(blocks, "BLOCK_BYTES", rng.choice([1500, 1 << 20]))
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", rng.choice([3000, 1 << 30]))
    monkeypatch.setattr(store, "SLICES_MAX", rng.choice([3, 2048, 2048]))  # several frames
    written = {}
    for task in range(3):
        weights = [rng.choice([0.05, 5, 5, 5, 5, 5, 50]) for _ in range(count)]
        numbers = rng.choices(range(count), weights, k=3000)
        rows = table(len(numbers), 10_000 * task)
        options = {"partitions": count, "memory_limit": rng.choice([0, "1GiB"])}
        output = rng.choice(nodes).write_shuffle("s", rows, partition=numbers, **options)
        written[output] = [
            rows["id"].filter(np.equal(numbers, n)).to_pylist() for n in range(count)
        ]

    reads = []
    for _ in range(3):
        lists = [rng.sample(list(written), rng.randint(1, 3)) for _ in range(rng.choice([1, 2]))]
        for partition in range(rng.randrange(40), count, rng.choice([1, 1, 2, 7])):
            reads += [(outputs, partition) for outputs in lists] * rng.choice([0, 2, *[1] * 20])
    with ThreadPoolExecutor(rng.choice([1, 1, 3])) as threads:
        found = list(threads.map(lambda read: ids(nodes[0], *read), reads))
    for (outputs, partition), rows in zip(reads, found, strict=True):
        assert rows == [row for output in outputs for row in written[output][partition]]
    for node in nodes:
        node.drop_shuffle("s")


@pytest.mark.parametrize("stride", [1, 5])
def test_a_sequence_of_small_reads_takes_few_requests(nodes, requests, stride):
    a, b = nodes
    inputs = [[write(a, 500), write(b, 500, first=2000)] for _ in range(2)]
    for partition in range(0, 100 * stride, stride):
        for outputs in inputs:  # as in a join
            assert ids(b, outputs, partition) == list(range(partition, 4000, 500))
    assert requests.call_count == 2 * 11  # each window is about half as large again


def test_nothing_is_read_ahead_without_a_stride(nodes, requests):
    a, b = nodes
    output = write(a, 500)
    partitions = [step * step for step in range(20)]
    for partition in partitions:
        ids(b, output, partition)
    assert requests.call_count == len(partitions)


def test_the_kept_rows_stay_within_half_of_the_prefetch_budget_and_expire():
    with members("ab", network_memory_bytes=6 << 20) as (a, b):
        outputs = [write(a, 40, rows=120_000) for _ in range(SEQUENCES_MAX + 1)]
        read_ahead, reserved = b._retained.fetcher._read_ahead, []
        for first in (0, 1):
            for partition in range(11):
                for output in outputs[first : first + SEQUENCES_MAX]:
                    assert len(ids(b, output, 11 * first + partition)) == 3000
                    reserved.append(read_ahead.reserved_bytes)
        assert 1 << 18 < max(reserved) <= 1 << 19
        EXPIRE(read_ahead)
        assert read_ahead.reserved_bytes
        EXPIRE(read_ahead)
        assert read_ahead.reserved_bytes == 0


def test_a_lost_output_without_rows_of_a_partition_does_not_fail_its_read(nodes):
    a, b = nodes
    late = a.write_shuffle("s", table(5), partition=9, partitions=10)
    outputs = [write(a, 10), late]
    a.drop_output(late)
    for partition in range(9):
        assert ids(b, outputs, partition) == list(range(partition, 2000, 10))
    with pytest.raises(laminar.OutputLostError):
        ids(b, outputs, 9)


def test_a_local_output_cannot_be_read_after_its_drop(nodes):
    a = nodes[0]
    output = write(a, 50)
    for partition in range(5):
        ids(a, output, partition)
    a.drop_output(output)
    with pytest.raises(laminar.OutputLostError, match="it was dropped"):
        ids(a, output, 5)


@pytest.mark.every_loop
@limited
async def test_an_async_reader_takes_kept_rows_and_a_closed_one_has_none():
    async with cluster("a", "b", gossip=GOSSIP) as (a, b):
        numbers = np.arange(200) % 20
        rows = pa.table({"id": np.arange(200)})
        output = await a.write_shuffle("s", rows, partition=numbers, partitions=20)
        for partition in range(20):
            reader = b.read_shuffle(output, partition)
            if partition == 10:
                await reader.aclose()
                with pytest.raises(laminar.ClosedError):
                    await reader.read_all()
            else:
                assert await reader.read_all() == rows.filter(numbers == partition)
