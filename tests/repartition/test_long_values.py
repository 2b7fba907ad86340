"""The memory limit holds for long values, with any number of threads and open files."""

import base64
import json
import random

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.io.memory_budget import FIXED_PART_BYTES, MIB

pytestmark = pytest.mark.nightly

LIMIT = 256 * MIB


def text(rng, size):
    return base64.b64encode(rng.randbytes(size * 3 // 4)).decode()


def check(tmp_path, rows, **options):
    summary = laminar.run_shuffle(
        tmp_path / "in",
        by="k",
        out=tmp_path / "out",
        memory_limit_bytes=LIMIT,
        workers=1,
        **options,
    )
    written = ds.dataset(tmp_path / "out").to_table()
    assert sorted(zip(*written.to_pydict().values(), strict=True)) == sorted(rows)
    assert summary.peak_rss_bytes <= LIMIT + FIXED_PART_BYTES


@pytest.mark.parametrize(
    ("suffix", "keys", "short_rows"), [("csv", 1000, 3000), ("jsonl", 1, 3000), ("jsonl", 1000, 0)]
)
def test_memory_is_bounded_for_records_near_the_size_limit(tmp_path, suffix, keys, short_rows):
    rng, rows = random.Random(1), []
    (tmp_path / "in").mkdir()
    for number in range(8):
        sizes = [12] * short_rows + [14 * MIB] * 2
        own = [(rng.randrange(keys), "v" + text(rng, size)) for size in sizes]
        if suffix == "csv":
            lines = ["k,v", *(f"{k},{v}" for k, v in own)]
        else:
            lines = [json.dumps({"k": k, "v": v}) for k, v in own]
        (tmp_path / "in" / f"{number}.{suffix}").write_text("\n".join(lines))
        rows += own
    check(tmp_path, rows, partitions=16, threads=8)


def test_memory_is_bounded_for_long_values_in_many_open_files(tmp_path):
    rng = random.Random(2)
    rows = [(number, text(rng, 20_000)) for number in range(20_000)]
    (tmp_path / "in").mkdir()
    table = pa.table(list(zip(*rows, strict=True)), names=["k", "v"])
    pq.write_table(table, tmp_path / "in" / "0.parquet", row_group_size=200)
    check(tmp_path, rows, partitions=64, threads=2)
