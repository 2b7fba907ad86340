"""Merged outputs, against a model of the rows that were written."""

import pickle
import random
from collections import Counter, defaultdict
from itertools import pairwise

import anyio
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import laminar
from laminar.arrow.buffer import blocks, merging, partition_buffer
from laminar.arrow.buffer.spill import SpillFile
from laminar.shuffle.retained import output as stored_output
from laminar.shuffle.retained.read_options import ReadOptions
from tests.arrow_memory import reachable_bytes
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import GOSSIP, members, table
from tests.shuffle.retained.test_reading import random_batches, same_rows
from tests.strategies import batch_of, schemas
from tests.wiring import limited


@pytest.fixture(scope="module")
def started():
    with members("ab") as nodes:
        yield nodes


@pytest.fixture
def nodes(started):
    yield started
    for node in started:
        node.drop_shuffle("s")
        assert node.statistics().retained.outputs == 0


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.slow
def test_a_partition_has_its_rows_by_source_then_writing(nodes, monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", rng.choice([20_000, 1 << 20]))
    monkeypatch.setattr(partition_buffer, "SHARED_BLOCKS", rng.choice([1, 128]))
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", rng.choice([200_000, 1 << 30]))
    count, model, written = rng.choice([1, 7, 100, 70_000]), {}, set()

    def limit():
        return rng.choice([0, 300_000, "1GiB"])

    for task in range(5):
        batches, numbers = random_batches(rng, task * 100_000, count)
        placing = {"partition": numbers, "partitions": count, "memory_limit": limit()}
        written.add(output := rng.choice(nodes).write_shuffle("s", batches, **placing))
        model[output] = list(zip(numbers, pa.Table.from_batches(batches).to_pylist(), strict=True))
    while len(model) > 1:
        sources = rng.sample(list(model), rng.randint(2, len(model)))
        merged = rng.choice(nodes).merge_outputs(iter(sources), memory_limit=limit())
        for source in sources:
            nodes[source.node == "b"].drop_output(source)
        model[pickle.loads(pickle.dumps(merged))] = [
            row for source in sources for row in model.pop(source)
        ]

    [(merged, rows)] = model.items()
    assert merged.sources == written
    assert merged.partition_rows == Counter(number for number, _ in rows)
    assert sum(node.statistics().retained.outputs for node in nodes) == 1
    by_partition = defaultdict(list)
    for number, row in rows:
        by_partition[number].append(row)
    for wanted in (range(count), rng.sample(list(by_partition), min(3, len(by_partition)))):
        for node in nodes:
            found = node.read_shuffle(merged, wanted).read_all().to_pylist()
            assert found == [row for number in wanted for row in by_partition[number]]


@settings(max_examples=40)
@given(schemas(), st.integers(0, 1000))
@pytest.mark.slow
def test_any_type_is_merged_unchanged(started, schema, seed):
    rng = random.Random(seed)
    batches = [batch_of(schema, 9, rng).slice(2) for _ in range(3)]
    numbers = [rng.choices(range(3), k=7) for _ in batches]
    sources = [
        rng.choice(started).write_shuffle("s", batch, partition=own, partitions=3, memory_limit=0)
        for batch, own in zip(batches, numbers, strict=True)
    ]
    found = started[1].read_shuffle(started[0].merge_outputs(sources)).read_all()
    for node in started:
        node.drop_shuffle("s")
    rows = pa.Table.from_batches(batches)
    found.validate(full=True)
    assert (len(found), found.schema) == (21, rows.schema)
    for place, source in enumerate(np.argsort(numbers, axis=None, kind="stable")):
        assert all(map(same_rows, found.slice(place, 1), rows.slice(source, 1)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_range_of_the_rows_of_a_read_can_be_read_alone(nodes, monkeypatch, seed):
    """Rows of very different sizes defeat the reader's guess of where a block begins."""
    rng = random.Random(seed)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 5000)
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", 1)
    outputs = []
    for task, node in enumerate(nodes):
        lengths = [0] * 2000 + [400] * 500
        rows = pa.table({"id": np.arange(2500) + 2500 * task, "text": ["x" * n for n in lengths]})
        outputs.append(node.write_shuffle("s", rows.to_batches(2000)))
    for start, stop in pairwise(sorted([0, 5000, *rng.choices(range(5000), k=12)])):
        options = ReadOptions.of(outputs)._replace(rows=range(start, stop))
        assert nodes[0]._read(options).read_all()["id"].to_pylist() == list(range(start, stop))


def test_rows_that_would_be_read_twice_are_refused(nodes):
    a, b = nodes
    first, second, third = (a.write_shuffle("s", table(100, 100 * n), by="id") for n in range(3))
    merged = a.merge_outputs([first, second])
    for repeated in (
        [merged, second],
        [b.copy_output(first), b.copy_output(merged)],
        [merged, b.merge_outputs([third, second])],
        [first.select([1, 2]), a.merge_outputs([third, merged]).select([2, 3])],
    ):
        for call in (b.read_shuffle, b.merge_outputs):
            with pytest.raises(laminar.ConfigError, match="same rows"):
                call(pickle.loads(pickle.dumps(repeated)))
    with pytest.raises(laminar.ConfigError, match="only identify"):
        b.read_shuffle(merged.sources)
    halves = [merged.select(range(32)), first.select(range(32, 64)), second.select(range(32, 64))]
    assert b.read_shuffle([*halves, third]).read_all().sort_by("id") == table(300)


def test_outputs_that_do_not_belong_together_are_refused(nodes):
    a = nodes[0]
    first = a.write_shuffle("s", table(9), by="id")
    for other, error, message in (
        (
            a.write_shuffle("s", table(9), by="id", partitions=3),
            laminar.PartitionerMismatchError,
            "partitions",
        ),
        (a.write_shuffle("s", table(9).select([0]), by="id"), laminar.SchemaError, "schema"),
        (
            a.write_shuffle("s", table(9), by="id").select(1),
            laminar.ConfigError,
            "different partitions",
        ),
        (a.write_shuffle("s", table(9), by="id", owner="b"), laminar.ConfigError, "pass owner="),
    ):
        with pytest.raises(error, match=message):
            a.merge_outputs([first, other])
    with pytest.raises(laminar.ConfigError, match="at least one"):
        a.merge_outputs([])


def test_a_merge_of_selections_has_only_their_partitions(nodes):
    outputs = [node.write_shuffle("s", table(500), by="id").select([3, 9]) for node in nodes]
    merged = nodes[0].merge_outputs(outputs)
    expected = pa.concat_tables(nodes[0].read_shuffle(outputs, n).read_all() for n in (3, 9))
    assert nodes[1].read_shuffle(merged).read_all() == expected
    with pytest.raises(laminar.ConfigError, match="without partition 4"):
        nodes[1].read_shuffle(merged, 4)


def test_a_loss_names_what_to_write_again(nodes, monkeypatch):
    monkeypatch.setattr("laminar.shuffle.retained.fetcher.LOSS_CHECK_TIMEOUT_S", 1000)
    a, b = nodes
    sources = [nodes[n % 2].write_shuffle("s", table(900), by="id") for n in range(5)]
    a.drop_output(merged := a.merge_outputs(sources[:4]))
    with pytest.raises(laminar.OutputLostError, match="`sources`") as failure:
        b.read_shuffle([sources[4], merged.select(5)], 5).read_all()
    [lost] = pickle.loads(pickle.dumps(failure.value)).outputs
    assert (lost, lost.sources) == (merged, set(sources[:4]))

    for dropped in ([2], [1, 2, 3]):
        for n in dropped:
            nodes[n % 2].drop_output(sources[n])
        with pytest.raises(laminar.OutputLostError) as failure:
            a.merge_outputs(sources)
        assert failure.value.outputs == [sources[n] for n in dropped]
        assert a.statistics().retained.outputs == 2


def test_a_damaged_source_is_lost_and_not_merged(nodes, monkeypatch):
    a = nodes[0]
    sources = [
        a.write_shuffle("s", table(900), by="id", memory_limit=limit) for limit in ("1GiB", 0)
    ]
    monkeypatch.setattr(SpillFile, "read", lambda _, __, size: pa.py_buffer(bytes(size)))
    with pytest.raises(laminar.OutputLostError, match="damaged") as failure:
        a.merge_outputs(sources)
    assert failure.value.outputs == sources[1:]
    assert a.list_outputs() == sources


@pytest.mark.parametrize("hot", [False, True])
@pytest.mark.parametrize("sources", [6, 24])
@pytest.mark.slow
def test_a_merge_reads_forwards_in_large_calls_within_its_memory(nodes, monkeypatch, sources, hot):
    """With 24 sources, it needs two passes."""
    run_bytes, a = 1 << 20, nodes[0]
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", run_bytes)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 64 << 10)
    rows = pa.table({"id": np.arange(1 << 17)})
    numbers = np.arange(len(rows)) % (1 if hot else 1000)
    options = {"partition": numbers, "partitions": 1000, "memory_limit": 0}
    outputs = [a.write_shuffle("s", rows, **options) for _ in range(sources)]
    read, offsets, held = SpillFile.read, defaultdict(list), []

    def recorded(file, offset, size):
        offsets[file].append(offset)
        held.append(pa.total_allocated_bytes())
        return read(file, offset, size)

    monkeypatch.setattr(SpillFile, "read", recorded)
    before = reachable_bytes()
    merged = a.merge_outputs(outputs, memory_limit=0)
    assert max(held) - before < 4 * run_bytes
    assert all(own == sorted(set(own)) for own in offsets.values())
    assert len(held) < 2 * merged.size_bytes / merging.READ_BYTES_MIN
    held.clear()
    assert len(a.read_shuffle(merged, 0).read_all()) == sources * np.count_nonzero(numbers == 0)
    assert hot or len(held) == 1


def test_the_share_of_a_merged_handle_does_not_grow_with_its_sources(nodes):
    outputs = [nodes[0].write_shuffle("s", table(1), by="id") for _ in range(100)]
    share = pickle.dumps(nodes[0].merge_outputs(outputs).select(0))
    assert len(share) < len(pickle.dumps(outputs[0].select(0))) + 100


@pytest.mark.slow
@pytest.mark.every_loop
@limited
async def test_a_cancelled_merge_leaves_nothing(monkeypatch):
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", 10_000)
    async with cluster("a", "b", gossip=GOSSIP) as (a, b):
        sources = [await node.write_shuffle("s", table(3000), by="id") for node in (a, b, a)]
        add_run = stored_output.Output.add_run

        def add_and_cancel(*arguments):
            add_run(*arguments)
            anyio.from_thread.run_sync(scope.cancel)

        with anyio.CancelScope() as scope, monkeypatch.context() as patch:
            patch.setattr(stored_output.Output, "add_run", add_and_cancel)
            await a.merge_outputs(sources)
        assert scope.cancelled_caught
        assert a.statistics().retained.outputs == 2
        assert len(await b.read_shuffle(await a.merge_outputs(sources)).read_all()) == 9000


def test_a_merge_of_no_partitions_or_with_an_invalid_folder_is_refused():
    with members("a") as (node,):
        output = node.write_shuffle("s", table(9), by="id")
        with pytest.raises(laminar.ConfigError, match="selects no partition"):
            node.merge_outputs([output.select([])])
        with pytest.raises(laminar.ConfigError, match="spill_dir must be text or a path"):
            node.merge_outputs([output], spill_dir=[None])
        assert node.list_outputs() == [output]
