"""Parts of a partition, shared broadcasts, tasks, sizes, spread rows and compressed spills."""

import pickle
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar import ConfigError, OutputLostError
from laminar.shuffle.retained import broadcasts
from tests.arrow_memory import reachable_bytes
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import member, members, table
from tests.wiring import limited


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as both:
        yield both


def fetched(node):
    statistics = node.statistics().retained
    return statistics.fetched_bytes + statistics.store.read_bytes


@pytest.mark.parametrize("seed", range(8))
def test_the_parts_of_a_read_are_its_rows_in_equal_shares(nodes, tmp_path, seed):
    rng, (a, b) = random.Random(seed), nodes
    places = [{}, {"memory_limit": 0}, {"store": tmp_path}]
    outputs = [
        rng.choice(nodes).write_shuffle(
            "s", table(rng.choice([0, 2, 5000]), 10_000 * task), by="text", partitions=4, **place
        )
        for task, place in enumerate(rng.choices(places, k=4))
    ]
    if seed % 2:
        outputs = [a.merge_outputs(outputs, **rng.choice(places))]
    wanted, count = rng.choice([None, 2, [3, 0]]), rng.choice([1, 3, 7])
    parts = [b.read_shuffle(outputs, wanted, part=(n, count)).read_all() for n in range(count)]
    assert pa.concat_tables(parts) == b.read_shuffle(outputs, wanted).read_all()
    assert max(map(len, parts)) - min(map(len, parts)) <= 1


@pytest.mark.slow
@pytest.mark.parametrize("place", ["memory", "disk", "store"])
def test_the_parts_of_a_merged_partition_fetch_each_byte_about_once(nodes, tmp_path, place):
    a, b = nodes
    rows = pa.table({"n": np.random.default_rng(0).integers(2**63, size=2 << 20)})
    where = {"memory": {}, "disk": {"memory_limit": 0}, "store": {"store": tmp_path}}[place]
    merged = a.merge_outputs([a.write_shuffle("hot", rows) for _ in range(4)], **where)
    before = fetched(b)
    assert sum(len(b.read_shuffle(merged, 0, part=(n, 5)).read_all()) for n in range(5)) == 8 << 20
    assert fetched(b) - before < 1.15 * merged.size_bytes
    a.drop_shuffle("hot")


def test_parts_do_not_depend_on_which_copies_a_task_is_given(nodes):
    rng, (a, b) = random.Random(0), nodes
    outputs = [a.write_shuffle("s", table(10, 10 * task), task=task) for task in range(4)]
    groups = [[output, b.copy_output(output)] for output in outputs]
    parts = []
    for index in range(7):
        handles = [it for group in groups for it in rng.sample(group, rng.randint(1, 2))]
        parts.append(b.read_shuffle(handles, part=(index, 7)).read_all())
    assert pa.concat_tables(parts) == table(40)


def test_an_invalid_part_is_refused(nodes):
    output = nodes[0].write_shuffle("s", table(5))
    for part in (2, 2), (-1, 2), (0, 0), (1,), 1, (0.5, 2):
        with pytest.raises(ConfigError, match="part must be"):
            nodes[0].read_shuffle(output, part=part)
    other, copy = nodes[0].write_shuffle("s", table(5)), nodes[1].copy_output(output)
    for outputs in {output, other}, [output, other, copy]:
        with pytest.raises(ConfigError, match="pass a list"):
            nodes[0].read_shuffle(outputs, part=(0, 2))


def broadcast(node, outputs, **options):
    return node.read_shuffle(outputs, broadcast=True, **options).read_all()


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_tasks_of_a_node_fetch_a_broadcast_once(nodes, tmp_path, is_stored):
    (a, b), where = nodes, {"store": tmp_path} if is_stored else {}
    outputs = [a.write_shuffle("wide", table(50_000, 50_000 * n), **where) for n in range(3)]
    start = fetched(b)
    b.read_shuffle(outputs).read_all()
    once = fetched(b) - start
    with ThreadPoolExecutor(4) as threads:
        copies = [pickle.loads(pickle.dumps(outputs)) for _ in range(8)]
        assert list(threads.map(broadcast, [b] * 8, copies)) == [table(150_000)] * 8
    assert fetched(b) - start == pytest.approx(2 * once, rel=0.01)
    a.drop_shuffle("wide", everywhere=True, **where)
    with pytest.raises(OutputLostError):
        broadcast(b, outputs)


def test_broadcasts_with_other_arguments_have_their_own_rows(nodes):
    a, b = nodes
    first, second = (a.write_shuffle("s", table(99, n), by="id", partitions=3) for n in (0, 99))
    narrow = pa.schema({"id": pa.int32(), "text": pa.large_string()})
    for outputs, options in 2 * [
        ([first, second], {}),
        ([second, first], {}),
        ([first.select(1), second], {}),
        ([first, second], {"partitions": [2, 0]}),
        ([first, second], {"partitions": []}),
        ([first, second], {"part": (1, 2)}),
        ([first, second], {"schema": narrow}),
        ([], {"schema": narrow}),
    ]:
        expected = b.read_shuffle(outputs, **options).read_all()
        assert (
            broadcast(b, outputs, **options) == broadcast(laminar, outputs, **options) == expected
        )


def test_broadcasts_stay_within_their_memory():
    with members("ab", broadcast_memory_bytes=250_000) as (a, b):
        shared = b._retained.fetcher.broadcasts
        small = [a.write_shuffle("s", table(7000, start)) for start in range(3)]

        def is_fetched(output, **options):
            expected, before = a.read_shuffle(output, **options).read_all(), fetched(b)
            assert broadcast(b, output, **options) == expected
            kept = (row for each in shared._known.values() for row in each.rows)
            assert sum(piece.rows.nbytes for piece in kept) <= 250_000
            return fetched(b) > before

        assert [is_fetched(small[n]) for n in (0, 1, 0, 2, 0, 1)] == [1, 1, 0, 1, 0, 1]
        large = a.write_shuffle("s", table(50_000))
        assert [is_fetched(it) for it in (large, large, small[0])] == [1, 1, 0]
        assert [is_fetched(large, part=(0, 10)) for _ in range(2)] == [1, 0]
        encoded = pa.table({"text": pa.array(["x" * 1000] * 1000).dictionary_encode()})
        output, plain = a.write_shuffle("s", encoded), pa.schema({"text": pa.string()})
        assert is_fetched(output, schema=plain)
        shared.expire(broadcasts.IDLE_S)
        assert is_fetched(small[0])


@pytest.mark.parametrize("by_name", [False, True])
def test_a_drop_without_a_node_frees_its_broadcasts(tmp_path, by_name):
    output = laminar.write_shuffle("s", table(10), store=tmp_path)
    assert broadcast(laminar, output) == table(10)
    laminar.drop_shuffle("s", store=tmp_path) if by_name else laminar.drop_outputs(output)
    with pytest.raises(OutputLostError):
        broadcast(laminar, output)


def test_a_small_broadcast_does_not_keep_the_block_that_it_shares(tmp_path):
    with member("a", broadcast_memory_bytes=1 << 20) as node:
        output = node.write_shuffle("s", table(50_000), by="id", partitions=128, store=tmp_path)
        before = reachable_bytes()
        assert sum(len(broadcast(node, output, partitions=n)) for n in range(128)) == 50_000
        assert reachable_bytes() - before < 1.5 * (1 << 20)


@limited
async def test_all_tasks_of_a_broadcast_learn_of_a_loss_and_a_closed_one_harms_no_other():
    async with cluster("a", "b") as [a, b]:
        kept, lost = [await a.write_shuffle("s", table(10)) for _ in range(2)]
        copy = await b.copy_output(kept)
        await a.drop_outputs([kept, lost])
        for reader in [b.read_shuffle([kept, copy, lost], broadcast=True) for _ in range(2)]:
            with pytest.raises(OutputLostError) as failure:
                await reader.read_all()
            assert failure.value.outputs == [lost]
        first, second = (b.read_shuffle([kept, copy], broadcast=True) for _ in range(2))
        await first.aclose()
        assert await second.read_all() == table(10)


def test_a_read_refuses_two_attempts_of_one_task(nodes, tmp_path):
    a, b = nodes
    first, other = (a.write_shuffle("s", table(5), task=task) for task in (0, "0"))
    again = pickle.loads(pickle.dumps(laminar.write_shuffle("s", table(5), task=0, store=tmp_path)))
    merged = pickle.loads(pickle.dumps(b.merge_outputs([first, other])))
    for same in first, first.select(0), b.copy_output(first), merged, a.copy_output(merged):
        with pytest.raises(ConfigError, match="two attempts of task 0 of 's'"):
            b.read_shuffle([same, again])
    with pytest.raises(ConfigError, match="two attempts"):
        b.merge_outputs([first, again])
    distinct = [first, b.copy_output(first), other, a.write_shuffle("t", table(5), task=0)]
    assert len(b.read_shuffle(distinct).read_all()) == 15
    assert [it.task for it in (*distinct, merged)] == [0, 0, "0", 0, None]
    assert {source: source.task for source in merged.sources} == {first: 0, other: "0"}
    assert a.list_outputs("t")[-1].task == 0


@pytest.mark.parametrize("place", ["memory", "disk", "store"])
def test_the_size_of_an_output_counts_each_dictionary_once(nodes, tmp_path, place):
    where = {"memory": {}, "disk": {"memory_limit": 0}, "store": {"store": tmp_path}}[place]
    text = pa.array([f"{n:01000}" for n in range(2000)]).dictionary_encode()
    batch = pa.record_batch({"k": range(2000), "text": text})
    output = nodes[0].write_shuffle("s", [batch] * 3, by="k", partitions=16, **where)
    for handle in (
        output,
        nodes[1].copy_output(output),
        nodes[1].copy_output(output, store=tmp_path),
    ):
        assert 2_000_000 < handle.size_bytes < 2_200_000
    assert output.select([]).size_bytes == 0


def test_spread_rows_are_even_and_a_retry_repeats_them(nodes):
    def write(rows):
        return nodes[0].write_shuffle("s", rows, spread=True, partitions=7)

    def partitions_of(output):
        return [nodes[0].read_shuffle(output, n).read_all()["id"].to_pylist() for n in range(7)]

    whole = partitions_of(write(table(100)))
    assert sorted(n for part in whole for n in part) == list(range(100))
    assert sorted(map(len, whole)) == [14] * 5 + [15] * 2
    assert partitions_of(write([table(0), *table(100).to_batches(3)])) == whole
    maps = pa.array([[("k", 1)]], pa.map_(pa.string(), pa.int8()))
    small = [write(table(1, task).append_column("unhashable", maps)) for task in range(70)]
    assert max(sum((output.partition_rows for output in small), Counter()).values()) < 20
    with pytest.raises(laminar.PartitionerMismatchError, match="is spread"):
        small[0].check_copartitioned(small[1])


def test_a_shuffle_spreads_rows_and_compresses_its_spills(tmp_path):
    rows, spilled = pa.table({"n": np.arange(200_000) % 5}), {}
    with member("a") as node:
        for is_small in False, True:
            how = {"spread": True, "partitions": 4, "memory_limit": 0, "compress_spills": is_small}
            with node.shuffle(f"s{is_small}", nodes=["a"], **how) as shuffle:
                shuffle.insert(rows)
                shuffle.finish()
                assert [len(reader.read_all()) for _, reader in shuffle] == [50_000] * 4
                spilled[is_small] = shuffle.spilled_bytes
    assert spilled[True] < spilled[False] / 10


def test_writes_copies_and_merges_compress_their_spills_on_request():
    rows, how = (
        pa.table({"n": np.arange(200_000) % 5}),
        {"memory_limit": 0, "compress_spills": True},
    )
    with members("ab") as (a, b):
        output = a.write_shuffle("s", rows, **how)
        for each in output, b.copy_output(output, **how), b.merge_outputs([output], **how):
            assert a.read_shuffle(each).read_all() == rows
        assert all(
            0 < node.statistics().retained.spilled_bytes < rows.nbytes / 10 for node in (a, b)
        )
