"""Invariant: a stored handle gives the rows that were written, in order, until it is dropped."""

import pickle
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import chain

import anyio
import duckdb
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import laminar
from laminar.arrow import collector
from laminar.arrow.buffer import blocks
from laminar.shuffle.partitioned import bounded_input
from laminar.shuffle.retained import output as retained_output
from laminar.shuffle.retained import parts
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.stored import output as stored_output
from laminar.shuffle.stored import upload
from tests.arrow_memory import reachable_bytes
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import members, table
from tests.shuffle.retained.test_reading import random_batches, same_rows
from tests.strategies import batch_of, schemas


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


def requests_of(call):
    """The result of ``call``, and the numbers of its write and read requests."""
    before = laminar.store_statistics()
    result = call()
    after = laminar.store_statistics()
    writes = after.write_requests - before.write_requests
    return result, writes, after.read_requests - before.read_requests


def without_disk(monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))


def with_tiny_sizes(monkeypatch, rng):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", rng.choice([4000, 1 << 20]))
    monkeypatch.setattr(collector, "STEP_BYTES_MIN", 1)
    monkeypatch.setattr(bounded_input, "STEP_BYTES_MAX", rng.choice([10_000, 1 << 20]))
    monkeypatch.setattr(retained_output, "RUN_BYTES_MAX", rng.choice([50_000, 1 << 30]))
    monkeypatch.setattr(stored_output, "SHARED_BYTES_MAX", rng.choice([1, 240 << 10]))
    monkeypatch.setattr(upload, "OBJECT_BYTES", rng.choice([5000, 16 << 20]))
    monkeypatch.setattr(upload, "CACHED_HEADER_BYTES_MIN", rng.choice([0, 8 << 10]))
    monkeypatch.setattr(parts, "STORED_PART_BYTES", rng.choice([1, 30_000, 16 << 20]))


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
def test_any_subset_has_its_rows_by_handle_then_partition_then_writing(
    nodes, monkeypatch, tmp_path, seed
):
    rng = random.Random(seed)
    with_tiny_sizes(monkeypatch, rng)
    count, written = rng.choice([1, 7, 100, 3000]), {}
    for task in range(5):
        batches, numbers = random_batches(rng, task * 100_000, count)
        writer, store = rng.choice([(laminar, tmp_path), *((node, None) for node in nodes)])
        options = {"partitions": count, "memory_limit": rng.choice([0, 300_000, "1GiB"])}
        options["store"] = store or rng.choice([None, tmp_path])
        with monkeypatch.context() as patches:
            if options["store"] and rng.random() < 0.5:
                without_disk(patches, tmp_path)
            output = writer.write_shuffle("s", batches, partition=numbers, **options)
        assert output.partition_rows == Counter(numbers)
        if rng.random() < 0.3:
            output = rng.choice(nodes).copy_output(output, store=rng.choice([None, tmp_path]))
        partitions = [[] for _ in range(count)]
        for number, row in zip(numbers, pa.Table.from_batches(batches).to_pylist(), strict=True):
            partitions[number].append(row)
        if written and rng.random() < 0.3:
            other, earlier = written.popitem()
            output = rng.choice(nodes).merge_outputs([other, output], store=tmp_path)
            partitions = [first + second for first, second in zip(earlier, partitions, strict=True)]
        written[output] = partitions

    for _ in range(8):
        outputs = rng.sample(list(written), rng.randint(1, len(written)))
        wanted = rng.choice([range(count), rng.sample(range(count), rng.randint(0, count))])
        passed = [each.select(wanted) if rng.random() < 0.5 else each for each in outputs]
        passed = pickle.loads(pickle.dumps(passed))
        expected = [row for each in outputs for n in wanted for row in written[each][n]]
        reader = laminar if all(each.store for each in outputs) else rng.choice(nodes)
        assert reader.read_shuffle(passed, wanted).read_all().to_pylist() == expected

        start, stop = sorted(rng.choices(range(len(expected) + 1), k=2))
        options = ReadOptions.of(passed, wanted)._replace(rows=range(start, stop))
        assert nodes[0]._read(options).read_all().to_pylist() == expected[start:stop]


@settings(max_examples=60)
@given(schemas(), st.integers(0, 1000), st.sampled_from([0, "1GiB"]))
@pytest.mark.slow
def test_any_type_arrives_unchanged(tmp_path_factory, schema, seed, limit):
    rng, store = random.Random(seed), tmp_path_factory.getbasetemp() / "types"
    batches = [batch_of(schema, 9, rng).slice(2) for _ in range(3)]
    rows, numbers = pa.Table.from_batches(batches), rng.choices(range(3), k=21)
    output = laminar.write_shuffle(
        "any", batches, partition=numbers, partitions=3, memory_limit=limit, store=store
    )
    found = laminar.read_shuffle(output).read_all()
    found.validate(full=True)
    order = sorted(range(21), key=numbers.__getitem__)
    assert (found.schema, len(found)) == (rows.schema, 21)
    for position, original in enumerate(order):
        assert same_rows(found.slice(position, 1), rows.slice(original, 1))


def read_all(*arguments):
    return laminar.read_shuffle(*arguments).read_all()


def random_rows(count):
    """Eight bytes per row that cannot be compressed."""
    return pa.table({"id": np.random.default_rng(0).integers(1 << 63, size=count)})


@pytest.mark.slow
@pytest.mark.parametrize("memory_limit", ["1GiB", "4MiB"])
def test_a_write_takes_a_request_per_16_mib_and_a_read_one_per_piece(memory_limit, tmp_path):
    rows = random_rows(5 << 20)  # 40 MiB
    options = {"by": "id", "partitions": 64, "memory_limit": memory_limit, "store": tmp_path}
    output, writes, _ = requests_of(lambda: laminar.write_shuffle("s", rows, **options))
    assert writes == len(list(tmp_path.rglob("*.blocks"))) == 3
    for wanted in [*range(64), [3, 4], [6, 5], range(8)]:
        found, _, reads = requests_of(partial(read_all, output, wanted))
        assert (len(found), reads) == (output.select(wanted).rows, 1)
    _, _, reads = requests_of(partial(read_all, output, [1, 9, 17]))
    assert reads == 3


@pytest.mark.slow
def test_a_write_without_a_disk_uploads_what_exceeds_its_memory(monkeypatch, tmp_path):
    without_disk(monkeypatch, tmp_path)
    rows, store, uploaded = random_rows(10 << 20), tmp_path / "store", []

    def batches():
        yield from rows.to_batches(1 << 17)
        uploaded.extend(store.rglob("*.blocks"))

    output = laminar.write_shuffle(
        "s", batches(), by="id", partitions=8, memory_limit="4MiB", store=store
    )
    assert uploaded
    assert laminar.read_shuffle(output).read_all().sort_by("id") == rows.sort_by("id")


@pytest.mark.parametrize(("categories", "expected_reads"), [(5, 1), (100_000, 2)])
def test_only_large_dictionaries_take_a_request_of_their_own(categories, expected_reads, tmp_path):
    names = pa.array([f"category {number}" for number in range(categories)])
    rows = random_rows(200_000)
    codes = pa.array(np.arange(len(rows), dtype=np.int32) % categories)
    rows = rows.append_column("category", pa.DictionaryArray.from_arrays(codes, names))
    output = laminar.write_shuffle("s", rows, by="id", partitions=16, store=tmp_path)
    found, _, reads = requests_of(lambda: laminar.read_shuffle(output, 9).read_all())
    assert reads == expected_reads
    assert all(chunk.dictionary == names for chunk in found["category"].chunks)
    assert sum(path.stat().st_size for path in tmp_path.rglob("*.blocks")) < rows.nbytes


def test_rows_are_compressed_and_a_selected_handle_is_small(tmp_path):
    rows = table(1_000_000)
    output = laminar.write_shuffle("s", rows, by="id", partitions=4096, store=tmp_path)
    assert sum(path.stat().st_size for path in tmp_path.rglob("*.blocks")) < rows.nbytes / 2
    assert len(pickle.dumps(output.select(7))) < 2000 < len(pickle.dumps(output))


def test_any_damaged_byte_loses_the_output_or_changes_nothing(nodes, tmp_path):
    rows = table(3000).append_column("tag", pa.array(["a", "b"] * 1500).dictionary_encode())
    damaged, intact = (laminar.write_shuffle(name, rows, store=tmp_path) for name in "ab")
    [path] = tmp_path.glob("*-a-*/*.blocks")
    content, rng = path.read_bytes(), random.Random(0)
    versions = [content[:size] for size in (0, 30, len(content) - 1)]
    for position in rng.sample(range(len(content)), 60):
        versions.append(
            content[:position] + bytes([~content[position] & 255]) + content[position + 1 :]
        )
    lost = 0
    for number, version in enumerate(versions):
        path.write_bytes(version)
        try:
            found = (laminar, nodes[0])[number % 2].read_shuffle([intact, damaged]).read_all()
        except laminar.OutputLostError as error:
            lost += error.outputs == [damaged]
        else:
            assert found.to_pylist() == 2 * rows.to_pylist()
    assert lost >= 60


@pytest.mark.parametrize("has_node", [False, True])
def test_one_error_names_all_lost_outputs_also_through_an_engine(nodes, has_node, tmp_path):
    outputs = [laminar.write_shuffle("s", table(10), store=tmp_path) for _ in range(40)]
    laminar.drop_outputs(outputs[::13])
    reader = (nodes[0] if has_node else laminar).read_shuffle(outputs)
    with pytest.raises(laminar.OutputLostError, match="was dropped") as caught, reader:
        duckdb.connect().sql("select count(id) from reader").fetchall()
    assert caught.value.outputs == outputs[::13]


def test_threads_write_and_read_at_once(tmp_path):
    def round_trip(task):
        rows = table(50_000, start=task * 50_000)
        options = {"by": "id", "memory_limit": "1MiB", "store": tmp_path}
        output = laminar.write_shuffle("s", rows.to_batches(5000), **options)
        return laminar.read_shuffle(output).read_all()["id"].to_pylist()

    with ThreadPoolExecutor(4) as threads:
        assert sorted(chain(*threads.map(round_trip, range(8)))) == list(range(400_000))


@pytest.mark.every_loop
async def test_an_output_outlives_its_node_and_is_read_with_retained_ones(tmp_path):
    async with cluster("writer") as [writer]:
        retained = await writer.write_shuffle("s", table(100, 100), owner="writer")
        stored = [
            await writer.write_shuffle("s", table(100), store=tmp_path),
            await writer.copy_output(retained, store=tmp_path),
        ]
        assert await writer.list_outputs() == [retained]
        assert writer.statistics().retained.store.write_requests == 2
    assert [(each.node, each.owner, each.store) for each in stored] == 2 * [
        ("", None, str(tmp_path))
    ]
    async with cluster("a", "b") as [a, b]:
        outputs = [*stored, await a.write_shuffle("s", table(100, 200))]
        assert await b.read_shuffle(outputs).read_all() == table(300)
        assert b.statistics().retained.store.read_requests == 2
        without_node = await anyio.to_thread.run_sync(laminar.read_shuffle, outputs)
        assert await anyio.to_thread.run_sync(without_node.read_all) == table(300)
        assert await b.read_shuffle([retained, stored[1]]).read_all() == table(100, 100)


@pytest.mark.slow
@pytest.mark.parametrize("opens_all_first", [False, True])
def test_paused_readers_stay_within_the_network_memory(tmp_path, opens_all_first):
    rows = random_rows(3 << 20).append_column("small", pa.array(np.arange(3 << 20) % 1000))
    output = laminar.write_shuffle("s", rows, by="id", partitions=200, store=tmp_path)
    with members("a") as (node,), ExitStack() as stack:
        before = reachable_bytes()
        readers = (stack.enter_context(node.read_shuffle(output)) for _ in range(40))
        for reader in list(readers) if opens_all_first else readers:
            reader.read_next_batch()
        assert reachable_bytes() - before < laminar.ShuffleConfig().network_budget_bytes
        assert len(reader.read_all()) > 0.9 * len(rows)


def test_a_handle_of_a_newer_format_is_refused(tmp_path):
    output = laminar.write_shuffle("s", table(1), store=tmp_path)
    rebuild, (version, *state, (index_version, *index), lineage) = output.__reduce__()
    assert (version, index_version) == (4, 1)
    with pytest.raises(laminar.NewerFormatError, match="stored output format version 2"):
        rebuild(version, *state, (2, *index), lineage)


@pytest.mark.parametrize("store", [None, "", 3, "hdfs://host/x", "s3:/bucket/x"])
def test_an_invalid_store_is_refused(store):
    with pytest.raises(laminar.ConfigError, match="store must be"):
        laminar.write_shuffle("s", table(1), store=store)


def test_a_stored_output_has_no_owner(nodes, tmp_path):
    with pytest.raises(laminar.ConfigError, match="omit owner"):
        nodes[0].write_shuffle("s", table(1), store=tmp_path, owner="b")
