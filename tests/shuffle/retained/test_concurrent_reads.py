"""In any order, overlap or abandonment of reads, a node fetches at most twice what was asked for.

Its memory for fetched rows stays within the prefetch budget, plus one small part for each read.
"""

import random
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import zip_longest
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

from laminar.arrow.buffer import blocks, partition_buffer
from laminar.shuffle.retained.parts import PartSize
from laminar.shuffle.retained.read_ahead import ReadAhead
from tests.arrow_memory import reachable_bytes
from tests.shuffle.retained.nodes import members, wait_for_responses
from tests.wiring import KIB, MIB

ROW_BYTES = 8


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


class Shuffle:
    """Outputs whose values ascend, so that each partition of an output is a range of them."""

    def __init__(self, holder, sizes, outputs=1, **options):
        self.rows = np.array(sizes) // ROW_BYTES
        self.starts, self.count = np.cumsum(self.rows) - self.rows, len(sizes)
        numbers = np.repeat(np.arange(self.count), self.rows)
        rows = pa.table({"id": np.arange(len(numbers))})
        self.outputs = [
            holder.write_shuffle("s", rows, partition=numbers, partitions=self.count, **options)
            for _ in range(outputs)
        ]

    def size_bytes(self, partitions):
        return int(self.rows[partitions].sum()) * ROW_BYTES * len(self.outputs)

    def check(self, batches, partitions):
        spans = [self.starts[number] + np.arange(self.rows[number]) for number in partitions]
        found = np.concatenate([batch["id"].to_numpy() for batch in batches])
        assert np.array_equal(found, np.concatenate(spans * len(self.outputs)))


def generated_sizes(rng):
    usual = rng.choice([10 * KIB, 24 * KIB])
    shapes = [
        [usual] * 150,
        [rng.choice([usual] * 9 + [20 * usual]) for _ in range(150)],
        [usual] * 60 + [10 * usual] * 40,  # a window after small partitions would be large
    ]
    return rng.choice(shapes)


def generated_reads(rng, count):
    """Runs at a stride, which may stop early, repeat, jump back, or be one read."""
    reads = []
    while len(reads) < 80:
        first, stride = rng.choice([0, rng.randrange(count)]), rng.choice([1, 1, 1, 2, 5, -1])
        run = list(range(first, count if stride > 0 else -1, stride))[: rng.choice([3, 9, 70])]
        reads += [run] if rng.random() < 0.15 else [[number] for number in run]
    return reads


def fetched_bytes(node, shuffle):
    node.read_shuffle(shuffle.outputs, [0, 1]).read_all()
    wait_for_responses(node)
    return node.statistics().retained.fetched_bytes


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 24))]
)
def test_a_node_fetches_at_most_twice_what_its_readers_ask_for(nodes, monkeypatch, seed):
    rng, (holder, node) = random.Random(seed), nodes
    monkeypatch.setattr(ReadAhead, "expire", lambda _: None)
    if seed % 2:  # small partitions share blocks, as in a large output
        monkeypatch.setattr(partition_buffer, "SHARED_BLOCKS", 1)
    shuffle = Shuffle(holder, generated_sizes(rng), rng.choice([1, 3]))
    reads = generated_reads(rng, shuffle.count)
    threads, opened_early = rng.choice([(1, 0), (1, 1), (1, 5), (4, 0), (4, 1)])
    fates = rng.choices(
        ["read", "close", "forget"], rng.choice([[1, 0, 0], [4, 1, 1], [0, 1, 1]]), k=len(reads)
    )
    pending = deque(zip(reads, fates, strict=True))

    def finish(reader, partitions, fate):
        if fate == "read":
            shuffle.check(list(reader), partitions)
        elif fate == "close":
            reader.close()

    def work(_):
        opened = deque()
        for partitions, fate in iter(pending.popleft, None):
            opened.append((node.read_shuffle(shuffle.outputs, partitions), partitions, fate))
            if len(opened) > opened_early:
                finish(*opened.popleft())
        for read in opened:
            finish(*read)

    pending.extend([None] * threads)
    before = fetched_bytes(node, shuffle)
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, range(threads)))
    asked = sum(map(shuffle.size_bytes, [*reads, [0, 1]]))
    assert fetched_bytes(node, shuffle) - before <= 2 * asked
    holder.drop_shuffle("s")


@pytest.mark.parametrize("stride", [1, 4])
def test_reads_with_gaps_do_not_fetch_the_partitions_between_them(nodes, monkeypatch, stride):
    holder, node = nodes
    monkeypatch.setattr(partition_buffer, "SHARED_BLOCKS", 1)
    shuffle, partitions = Shuffle(holder, [10 * KIB] * 400), list(range(0, 400, stride))
    for reads in ([partitions], [[number] for number in partitions]):
        before = fetched_bytes(node, shuffle)
        for read in reads:
            shuffle.check(list(node.read_shuffle(shuffle.outputs, read)), read)
        assert fetched_bytes(node, shuffle) - before <= 1.2 * shuffle.size_bytes(partitions)
    holder.drop_shuffle("s")


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_readers_that_pause_stay_within_the_memory_and_get_their_rows(monkeypatch, seed):
    """As in a merge of many sorted partitions, each reader takes a few batches and waits."""
    rng, block_bytes, prefetch_bytes = random.Random(seed), 48 * KIB, 8 * MIB
    monkeypatch.setattr(blocks, "BLOCK_BYTES", block_bytes)
    with (
        members("ab", network_memory_bytes=6 * prefetch_bytes) as (holder, node),
        ExitStack() as stack,
    ):
        shuffle = Shuffle(holder, [[600 * KIB, 3 * MIB][seed % 2]] * 60)
        order = rng.sample(range(60), 60) if seed == 1 else list(range(60))
        before, fetched = reachable_bytes(), fetched_bytes(node, shuffle)

        def begin(partition):
            reader = stack.enter_context(node.read_shuffle(shuffle.outputs, partition))
            return reader, [next(reader) for _ in range(partition % 3)]

        with ThreadPoolExecutor(4 if seed > 1 else 1) as pool:
            begun = list(pool.map(begin, order))
        taken = sum(batch.nbytes for _, batches in begun for batch in batches)
        unread = fetched_bytes(node, shuffle) - fetched - shuffle.size_bytes([0, 1]) - taken
        assert unread <= prefetch_bytes + 60 * (512 * KIB + block_bytes)
        assert reachable_bytes() - before - taken <= 6 * prefetch_bytes
        for partition, (reader, batches) in zip(order, begun, strict=True):
            shuffle.check([*batches, *reader], [partition])


@pytest.fixture
def requests(nodes):
    """The method by which the holder answers each request."""
    server = nodes[0]._retained._server
    with patch.object(server, "_respond", wraps=server._respond) as respond:
        yield respond


@pytest.mark.parametrize("abandoned", [2, 3, 4])
def test_read_ahead_resumes_after_an_abandoned_read(nodes, monkeypatch, requests, abandoned):
    holder, node = nodes
    monkeypatch.setattr(ReadAhead, "expire", lambda _: None)
    shuffle = Shuffle(holder, [KIB] * 200)
    for partition in range(200):
        with node.read_shuffle(shuffle.outputs, partition) as reader:
            if partition != abandoned:
                shuffle.check(list(reader), [partition])
    assert requests.call_count < 40
    holder.drop_shuffle("s")


@pytest.mark.slow
def test_beside_paused_readers_a_request_still_covers_many_outputs(nodes, requests):
    holder, node = nodes
    large, small = Shuffle(holder, [20 * MIB]), Shuffle(holder, [10 * KIB] * 2, outputs=100)
    with ExitStack() as stack:
        for _ in range(3):
            next(stack.enter_context(node.read_shuffle(large.outputs)))
        requests.reset_mock()
        small.check(list(node.read_shuffle(small.outputs, 0)), [0])
        assert requests.call_count < 10
    holder.drop_shuffle("s")


@pytest.mark.slow
def test_a_closed_reader_keeps_no_rows(nodes):
    holder, node = nodes
    shuffle = Shuffle(holder, [20 * MIB, KIB, KIB])
    before, readers = reachable_bytes(), []
    for _ in range(5):
        with node.read_shuffle(shuffle.outputs, 0) as reader:
            readers.append(reader)
            next(reader)
    wait_for_responses(node)
    assert reachable_bytes() - before < 3 * MIB
    holder.drop_shuffle("s")


@pytest.mark.slow
def test_small_parts_do_not_repeat_dictionaries_that_the_cache_cannot_keep(monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 32 * KIB)
    indices = np.arange(100_000, dtype=np.int32) % 30_000
    tables = [
        pa.table({"id": pa.DictionaryArray.from_arrays(indices, np.arange(30_000) + number)})
        for number in range(16)
    ]
    with members("ab", network_memory_bytes=12 * MIB) as (holder, node):
        node._retained.fetcher.header_cache._bytes_max = 0
        readers = [iter(node.read_shuffle(holder.write_shuffle("s", rows))) for rows in tables]
        taken = zip(*zip_longest(*readers), strict=True)
        assert [pa.Table.from_batches(filter(None, batches)) for batches in taken] == tables
        assert node.statistics().retained.fetched_bytes <= 2 * sum(rows.nbytes for rows in tables)


@pytest.mark.parametrize(
    ("halvings", "header_bytes", "part_bytes"),
    [
        (0, 0, 4 * MIB),
        (1, 0, 2 * MIB),
        (99, 0, MIB // 2),
        (99, MIB // 4, 2 * MIB),
        (99, 9 * MIB, 4 * MIB),
    ],
)
def test_parts_shrink_beyond_the_budget_unless_they_need_dictionaries(
    nodes, halvings, header_bytes, part_bytes
):
    (output,) = Shuffle(nodes[0], [KIB]).outputs
    output._location = output._location._replace(header_bytes=header_bytes)
    assert PartSize(4 * MIB, halvings).of(output) == part_bytes
