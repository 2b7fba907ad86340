import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.io.memory_budget import MIB
from laminar.io.write.long_values import exceeds
from laminar.io.write.part_files import FolderFiles
from laminar.io.write.writers import Encoding, WriterBudget, open_partition
from tests.arrow_memory import reachable_bytes


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.slow
def test_open_files_retain_no_more_than_their_budget(tmp_path, seed, nested):
    rng, budget = random.Random(seed), 16 * MIB
    kind = pa.list_(pa.binary()) if nested else pa.binary()
    schema = pa.schema([("k", pa.int64()), ("v", kind)])
    writer_budget, encoding = (
        WriterBudget(MIB, 64 * MIB, budget),
        Encoding(schema, schema, "parquet", "snappy", ()),
    )
    files = [
        open_partition(FolderFiles(tmp_path).create(name), encoding, writer_budget)
        for name in "abcd"
    ]
    before, written = reachable_bytes(), {file: [] for file in files}
    for file in rng.choices(files, k=6):
        count, size = rng.choice([(1, 7 * MIB), (1, 3 * MIB), (300, 30_000), (5000, 100)])
        values = [rng.randbytes(size) for _ in range(count)] + [b""] * rng.choice([0, 2000])
        values = [[value] for value in values] if nested else values
        file.write(pa.table([range(len(values)), values], schema=schema))
        written[file] += values
        assert pa.total_allocated_bytes() - before <= budget + len(files) * 8 * MIB
    for name, file in zip("abcd", files, strict=True):
        file.close()
        assert pq.read_table(tmp_path / name)["v"].to_pylist() == written[file]


def test_only_a_single_value_counts_as_too_long():
    short, long = [b"x" * 1000] * 5000, [b"", b"x" * MIB]
    assert not exceeds(pa.table({"v": short}), MIB)
    assert exceeds(pa.table({"v": long, "k": [1, 2]}), MIB)
    assert exceeds(pa.table({"v": [[{"a": value}] for value in long]}), MIB)
    assert not exceeds(pa.table({"v": long}), 8 * MIB)
