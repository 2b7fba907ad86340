"""A reader gets the writer's categories and codes, and a node fetches and stores them once."""

import random
from functools import partial
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

from laminar.arrow import collector
from laminar.arrow.buffer import blocks
from laminar.shuffle.partitioned import bounded_input
from laminar.shuffle.retained import fetcher
from laminar.shuffle.retained import output as stored_output
from laminar.shuffle.retained.fetch import Fetch
from laminar.shuffle.retained.store import OutputStore
from tests.hosting.running_clusters import wait_for
from tests.shuffle.retained.nodes import members

NESTINGS = [
    (lambda column: column, lambda column: column),
    (
        lambda column: pa.ListArray.from_arrays(np.arange(len(column) + 1, dtype="i4"), column),
        lambda column: column.flatten(),
    ),
    (lambda column: pa.StructArray.from_arrays([column], ["a"]), lambda column: column.field(0)),
]


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


@pytest.fixture
def small_runs(monkeypatch):
    monkeypatch.setattr(collector, "STEP_BYTES_MIN", 1)
    monkeypatch.setattr(bounded_input, "STEP_BYTES_MAX", 20_000)
    monkeypatch.setattr(bounded_input, "PIECE_BYTES", 20_000)
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", 20_000)


def names(count, prefix="product"):
    return pa.array([f"{prefix} {-number}" for number in range(count)])


def rows_of(categories, count, seed=0, nest=lambda column: column):
    codes = np.random.default_rng(seed).integers(len(categories), size=count, dtype="i4")
    column = pa.DictionaryArray.from_arrays(codes, categories)
    return pa.table({"code": codes, "product": nest(column)})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(18))
def test_every_batch_has_the_categories_and_codes_of_the_writer(nodes, monkeypatch, seed):
    rng, (nest, unnest) = random.Random(seed), NESTINGS[seed % 3]
    monkeypatch.setattr(blocks, "BLOCK_BYTES", rng.choice([2000, 1 << 20]))
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", rng.choice([20_000, 1 << 30]))
    size, partitions = rng.choice([5, 400, 20_000]), rng.choice([1, 16, 300])
    storage = {"memory_limit": rng.choice([0, "1GiB"])}
    outputs = []
    for task in range(3):
        rows = rows_of(names(size), 3000, task, nest).to_batches(rng.choice([500, 3000]))
        writer = rng.choice(nodes)
        outputs.append(writer.write_shuffle("s", rows, by="code", partitions=partitions, **storage))
    if rng.random() < 0.5:
        outputs[0] = rng.choice(nodes).copy_output(outputs[0], **storage)
    if rng.random() < 0.5:
        outputs = [rng.choice(nodes).merge_outputs(outputs, **storage)]

    categories, row_count = names(size), 0
    for wanted in np.array_split(rng.sample(range(partitions), partitions), 20):
        for batch in filter(len, rng.choice(nodes).read_shuffle(outputs, wanted)):
            column = unnest(batch["product"])
            assert column.dictionary == categories
            assert column.indices == batch["code"]
            row_count += len(batch)
    assert row_count == 9000
    for node in nodes:
        node.drop_shuffle("s")


@pytest.mark.parametrize("kind", ["f2", "f4", "f8"])
def test_float_categories_keep_their_bits(nodes, kind):
    values = np.array([np.nan, 1.5, -0.0, 0.0], kind)
    column = pa.DictionaryArray.from_arrays([3, 2, 1, 0], pa.array(values))
    batches = [pa.record_batch({"k": range(4), "c": column})] * 3
    found = nodes[1].read_shuffle(nodes[0].write_shuffle("s", batches, by="k")).read_all()
    assert sorted(found["k"].to_pylist()) == sorted([0, 1, 2, 3] * 3)
    for batch in found.to_batches():
        assert batch["c"].dictionary.to_numpy().tobytes() == values.tobytes()
        assert batch["c"].indices.to_pylist() == [3 - k for k in batch["k"].to_pylist()]
    nodes[0].drop_shuffle("s")


def fetched_bytes(node, outputs, partition):
    before = node.statistics().retained.fetched_bytes
    assert node.read_shuffle(outputs, partition).read_all().num_rows
    return node.statistics().retained.fetched_bytes - before


@pytest.mark.slow
@pytest.mark.usefixtures("small_runs")
def test_a_large_dictionary_is_spilled_once_per_output_and_fetched_once_per_node(nodes):
    (a, b), categories = nodes, names(50_000, "once")
    options = {"by": "code", "partitions": 8, "memory_limit": 0}
    outputs = [a.write_shuffle("s", rows_of(categories, 20_000, n), **options) for n in range(2)]
    assert a.statistics().retained.spilled_bytes < 2 * 1.5 * categories.nbytes
    merged = a.merge_outputs(outputs, memory_limit=0)
    assert a.statistics().retained.spilled_bytes < 3 * 1.5 * categories.nbytes
    assert categories.nbytes < fetched_bytes(b, outputs[0], 0) < 1.2 * categories.nbytes
    for others in (outputs, merged):
        assert fetched_bytes(b, others, 1) < 0.2 * categories.nbytes
    a.drop_shuffle("s")


def test_dictionaries_that_alternate_within_a_run_are_encoded_once(nodes, monkeypatch):
    monkeypatch.setattr("laminar.arrow.concatenation.UNIFIED_BYTES_MAX", 0)
    encoded, header_of = [], blocks._header_of
    monkeypatch.setattr(blocks, "_header_of", lambda *rows: encoded.append(1) or header_of(*rows))
    rows = pa.concat_tables(rows_of(names(2000, prefix), 1000) for prefix in "xyz")
    output = nodes[0].write_shuffle("s", rows, by="code", partitions=30)
    assert len(encoded) == 3
    found = nodes[1].read_shuffle(output).read_all()
    assert sorted(found["product"].to_pylist()) == sorted(rows["product"].to_pylist())
    nodes[0].drop_shuffle("s")


@pytest.mark.slow
@pytest.mark.parametrize("nesting", range(len(NESTINGS)))
@pytest.mark.parametrize("is_merged", [False, True])
def test_many_different_dictionaries_lose_their_unused_values(
    nodes, monkeypatch, nesting, is_merged
):
    monkeypatch.setattr("laminar.arrow.concatenation.UNIFIED_BYTES_MAX", 50_000)
    (a, b), (nest, unnest) = nodes, NESTINGS[nesting]
    tables = [rows_of(names(2000, f"batch {n}"), 300, n, nest) for n in range(40)]
    write = partial(a.write_shuffle, "s", by="code", partitions=10)
    output = a.merge_outputs(list(map(write, tables))) if is_merged else write(tables)
    rows, found = pa.concat_tables(tables), b.read_shuffle(output).read_all()
    assert found.get_total_buffer_size() < rows.get_total_buffer_size() / 2

    def values(table):
        products = (value for chunk in table["product"].chunks for value in unnest(chunk).tolist())
        return sorted(zip(table["code"].to_pylist(), products, strict=True))

    assert values(found) == values(rows)
    a.drop_shuffle("s")


@pytest.mark.slow
@pytest.mark.usefixtures("small_runs")
@pytest.mark.parametrize("grows", [False, True])
def test_a_column_with_common_codes_keeps_them_beside_one_without(nodes, grows):
    tables = []
    for number in range(40):
        rows = rows_of(names(2000 + grows * number), 300, number)
        tables.append(rows.append_column("other", rows_of(names(900, str(number)), 300)["product"]))
    output = nodes[0].write_shuffle("s", tables, by="code", partitions=4)
    batches = nodes[1].read_shuffle(output).read_all().to_batches()
    assert sum(map(len, batches)) == 12_000
    assert all(batch["product"].indices == batch["code"] for batch in batches)
    nodes[0].drop_shuffle("s")


@pytest.mark.slow
def test_each_shuffle_warns_of_a_pruned_column_and_keeps_a_common_one(nodes, monkeypatch, caplog):
    monkeypatch.setattr("laminar.arrow.concatenation.UNIFIED_BYTES_MAX", 50_000)
    common, tables = rows_of(names(500), 100), []
    for number in range(40):
        other = rows_of(names(2000, f"batch {number}"), 100)["product"]
        tables.append(common.append_column("other", other))
    for name in ("first", "second"):
        output = nodes[0].write_shuffle(name, tables, by="code", partitions=4)
        for batch in nodes[1].read_shuffle(output):
            assert batch["product"].dictionary == names(500)
            assert len(batch["other"].dictionary) <= output.rows
        assert f"shuffle '{name}': column 'other' has large categories" in caplog.text
        nodes[0].drop_shuffle(name)


@pytest.mark.slow
def test_a_column_whose_dictionaries_become_large_later_is_pruned_too(nodes, monkeypatch):
    monkeypatch.setattr("laminar.arrow.concatenation.UNIFIED_BYTES_MAX", 50_000)
    tables = []
    for number in range(80):
        late = rows_of(names(2000, f"late {number}") if number >= 30 else names(3), 100)
        rows = rows_of(names(2000, f"batch {number}"), 100)
        tables.append(rows.append_column("late", late["product"]))
    output = nodes[0].write_shuffle("late", tables, by="code", partitions=4)
    result = nodes[1].read_shuffle(output).read_all()
    assert sum(len(chunk.dictionary) for chunk in result["late"].chunks) < 50 * 2000
    assert sorted(result["late"].to_pylist()) == sorted(
        pa.concat_tables(tables)["late"].to_pylist()
    )
    nodes[0].drop_shuffle("late")


def test_headers_that_the_reader_has_take_no_room_in_a_response(monkeypatch):
    monkeypatch.setattr("laminar.arrow.concatenation.UNIFIED_BYTES_MAX", 0)
    tables = [rows_of(names(20_000, prefix), 2000) for prefix in "wxyz"]
    with members("ab", network_memory_bytes=6 << 20) as (a, b):
        output = a.write_shuffle("s", tables, by="code", partitions=50)
        b.read_shuffle(output, 0).read_all()
        original = OutputStore.select
        with patch.object(OutputStore, "select", autospec=True, side_effect=original) as select:
            assert len(b.read_shuffle(output).read_all()) == 8000
        assert select.call_count < 10


def test_a_header_that_is_evicted_during_a_request_is_still_there_for_its_answer(monkeypatch):
    rows, request = rows_of(names(5000), 100), Fetch.request

    def request_and_evict(self):
        frame = request(self)
        self._decoder.header_cache.clear()
        return frame

    with members("ab") as (a, b):
        output = a.write_shuffle("s", rows)
        assert b.read_shuffle(output).read_all() == rows
        monkeypatch.setattr(Fetch, "request", request_and_evict)
        before = b.statistics().retained.fetched_bytes
        assert b.read_shuffle(output).read_all() == rows
        assert b.statistics().retained.fetched_bytes - before < 5000


def test_an_idle_node_frees_its_cached_dictionaries(monkeypatch):
    with members("a", keepalive_interval_s=0.04) as (a,):
        a.read_shuffle(a.write_shuffle("s", rows_of(names(5000), 100))).read_all()
        cache = a._retained.fetcher.header_cache
        assert cache.headers
        monkeypatch.setattr(fetcher, "HEADERS_KEPT_S", 0.01)
        wait_for(lambda: not cache.headers)
