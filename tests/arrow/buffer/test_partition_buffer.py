import random
from itertools import pairwise
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given, settings

from laminar.arrow.buffer import spill
from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.errors import ClosedError, SchemaError, SpillError
from tests.strategies import windows


def rows(start, count=100):
    numbers = range(start, start + count)
    text = [f"a text that is not inlined {n}" for n in numbers]
    return pa.record_batch(
        {
            "n": numbers,
            "view": pa.array(text, pa.string_view()),
            "list": [[n, None] for n in numbers],
            "category": pa.array(text, pa.dictionary(pa.int8(), pa.string())),
        }
    )


SCHEMA = rows(0).schema


@pytest.mark.slow
@pytest.mark.parametrize("limit", [0, 60_000, 1 << 30])
def test_buffers_share_the_limit_and_return_each_partition_in_order(limit, tmp_path):
    rng = random.Random(limit)
    with BufferPool(limit, tmp_path) as pool:
        expected = {pool.buffer(SCHEMA): [[] for _ in range(6)] for _ in range(2)}
        for start in range(0, 3000, 100):
            buffer, batch = rng.choice(list(expected)), rows(start)
            cuts = [0, *sorted(rng.choices(range(101), k=4)), 100]
            runs = [(partition, *ends) for partition, ends in enumerate(pairwise(cuts))]
            buffer.add(batch, runs)
            for partition, first, stop in runs:
                expected[buffer][partition] += batch[first:stop].to_pylist()
            assert pool.memory_bytes <= limit
            assert buffer.reader(0).read_all().num_rows == buffer.rows[0]
        for buffer, partitions in expected.items():
            assert bool(buffer.spilled_bytes) == (limit < 1 << 30)
            for partition, wanted in enumerate(partitions):
                table = pa.Table.from_batches(buffer.reader(partition))  # needs a batch
                assert (table.schema, table.to_pylist()) == (SCHEMA, wanted)
        assert not list(tmp_path.iterdir()), "a killed process would leave this behind"


def test_a_shared_dictionary_is_charged_once():
    batch = pa.record_batch({"c": pa.array(["x" * 100_000]).dictionary_encode()})
    with BufferPool(1 << 20) as pool:
        buffer = pool.buffer(batch.schema)
        for _ in range(5):
            buffer.add(batch, [(0, 0, 1)])
        assert 100_000 < pool.memory_bytes < 110_000


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="NOT TESTED: needs Linux's /dev/full")
def test_a_full_disk_fails_the_buffer_and_closes_its_file(tmp_path, monkeypatch):
    with BufferPool(0, tmp_path) as pool, Path("/dev/full").open("r+b") as full:
        monkeypatch.setattr(spill, "TemporaryFile", lambda **_: full)
        buffer = pool.buffer(SCHEMA)
        with pytest.raises(SpillError, match=f"{tmp_path}: No space left"):
            buffer.add(rows(0), [(0, 0, 100)])
        assert full.closed
        with pytest.raises(SpillError, match="No space left"):
            buffer.reader(0)


def test_misuse_is_refused(tmp_path):
    with pytest.raises(SpillError, match="missing: No such file"):
        BufferPool(1 << 20, tmp_path / "missing")
    with BufferPool(1 << 20) as pool:
        buffer = pool.buffer(SCHEMA)
        buffer.add(rows(0), [(0, 0, 100)])
        with pytest.raises(SchemaError, match=r"got \(n: double\)"):
            buffer.add(pa.record_batch({"n": [1.0]}), [(0, 0, 1)])
        with pytest.raises(SchemaError, match=r"expected \(view: string_view\), got no column"):
            buffer.add(rows(0).select(["n"]), [(0, 0, 100)])
        with pytest.raises(SchemaError, match=r"expected no column, got \(m: int64\)"):
            buffer.add(rows(0).append_column("m", rows(0)["n"]), [(0, 0, 100)])
        reader = buffer.reader(0)
    with pytest.raises(ClosedError):
        reader.read_all()


@pytest.mark.slow
@settings(max_examples=25)
@given(windows(rows=40))
def test_any_type_is_read_back_unchanged(batch):
    with BufferPool(1 << 30) as pool:
        buffer, half = pool.buffer(batch.schema), batch.num_rows // 2
        buffer.add(batch, [(0, 0, half), (0, half, batch.num_rows)])
        resident = buffer.reader(0).read_all()
        buffer.spill()
        for table in (resident, buffer.reader(0).read_all()):
            table.validate(full=True)
            assert table.equals(pa.table(batch), check_metadata=True)
        (empty,) = buffer.reader(1)
        assert (empty.schema, empty.num_rows) == (batch.schema, 0)
