"""Invariant: the shards depend only on the files, the filter, the seed and their number."""

import gzip
import json
import os
import random
import subprocess
import sys
from dataclasses import replace
from itertools import groupby, pairwise

import anyio
import deltalake
import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import FIXED_PART_BYTES, MIB
from laminar.repartition.coordinator.job import run_job
from tests.partition.permutation_reference import reference_shards
from tests.repartition.test_recovery import REPORTS_BEFORE_DELIVERING, Killer, after
from tests.repartition.worker_hooks import worker_hook
from tests.wiring import TEST_LIMIT_S

FORMATS = ("parquet", "arrow", "csv", "jsonl", "jsonl.gz")

SMALL_BUCKETS = """
from laminar.repartition.seeded import partitioner
partitioner.BUCKET_BYTES = 20_000
"""

STALLS_AT_SHARD_4 = """
import threading
from laminar.repartition.seeded.sink import ShardSink
write = ShardSink._write
def write_or_stall(sink, shard):
    if shard == 4 and sink._job.incarnations[sink._number] == 1:
        threading.Event().wait()
    return write(sink, shard)
ShardSink._write = write_or_stall
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


def shards_in(folder, column="id"):
    def read(path):
        return pa.ipc.open_file(path).read_all() if path.suffix == ".arrow" else pq.read_table(path)

    by_shard = groupby(sorted(folder.glob("part-*")), lambda path: path.name[:10])
    return [pa.concat_tables(map(read, paths))[column].to_pylist() for _, paths in by_shard]


def write_file(table, path, piece_rows):
    if path.suffix == ".parquet":
        pq.write_table(table, path, row_group_size=piece_rows)
    elif path.suffix == ".arrow":
        with pa.ipc.new_file(path, table.schema) as writer:
            writer.write_table(table, piece_rows)
    elif path.suffix == ".csv":
        pyarrow.csv.write_csv(table, path)
    else:
        text = "\n\n".join(map(json.dumps, table.to_pylist())).encode()
        path.write_bytes(gzip.compress(text, 1) if path.suffix == ".gz" else text)


def write_files(folder, rows, suffix, rng):
    """The ids from 0 in up to twelve files of any sizes."""
    folder.mkdir()
    table = pa.table({"text": [f"line\n{number % 9}" for number in range(rows)], "id": range(rows)})
    cuts = sorted(rng.sample(range(1, rows), min(rows - 1, rng.choice([0, 2, 11]))))
    for number, (start, stop) in enumerate(pairwise([0, *cuts, rows])):
        write_file(table[start:stop], folder / f"{number}.{suffix}", 1 + rows // rng.randint(1, 40))
    return list(folder.iterdir())


@pytest.fixture
def spec(tmp_path):
    write_files(tmp_path / "in", 3000, "parquet", random.Random(5))
    options = {"workers": 2, "partitions": 6, "save_every_s": 0.001}
    reading = InputOptions(where="id % 3 = 0")
    return JobSpec(
        inputs=(str(tmp_path / "in"),), seed=7, out=tmp_path / "out", reading=reading, **options
    )


MATCHING = range(0, 3000, 3)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(10)),
        *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(10, 100)),
    ],
)
def test_generated_jobs_give_the_specified_shards(seed, tmp_path):
    rng = random.Random(seed)
    rows, shards = rng.choice([1, 5, 900, 900, 70_000]), rng.choice([1, 2, 7, 40])
    files = write_files(tmp_path / "in", rows, FORMATS[seed % len(FORMATS)], rng)
    where, ids = rng.choice(
        [(None, range(rows))] * 2 + [("id >= 300 and id % 2 = 0", range(300, rows, 2))]
    )
    options = rng.choice(
        [
            {},
            {"select": ["id"]},
            {"output_format": "arrow"},
            {"file_bytes": 9000},
            {"row_group_rows": 500},
        ]
    )
    options |= {"workers": rng.randint(1, 3), "threads": rng.randint(1, 3), "where": where}
    options["memory_limit_bytes"] = rng.choice([64, 1024]) * MIB
    rng.shuffle(files)
    with worker_hook(rng.choice(["", SMALL_BUCKETS])):
        summary = laminar.run_shuffle(
            files, seed=seed, partitions=shards, out=tmp_path / "out", **options
        )
    found = shards_in(tmp_path / "out")
    assert found == reference_shards(ids, seed, shards)
    assert max(map(len, found)) - min(map(len, found)) <= 1
    assert summary.rows == len(ids)


@pytest.mark.slow
def test_the_command_spreads_identical_rows(tmp_path):
    values = ["same"] * 500 + ["other"] * 500
    (tmp_path / "in.csv").write_text("\n".join(["text", *values]))
    command = ["shuffle", "in.csv", "--seed", "0", "--partitions", "4", "--out", "out"]
    subprocess.run([sys.executable, "-m", "laminar.cli", *command], cwd=tmp_path, check=True)
    found = shards_in(tmp_path / "out", "text")
    assert found == reference_shards(values, 0, 4)
    assert all(100 < shard.count("same") < 150 for shard in found)


def test_a_table_in_memory_keeps_its_values_and_its_order_for_any_shard_count(orders, tmp_path):
    laminar.run_shuffle(orders, seed=np.int64(3), partitions=7, out=tmp_path / "out", workers=2)
    (order,) = reference_shards(range(len(orders)), 3, 1)
    assert pq.read_table(tmp_path / "out").to_pylist() == orders.take(order).to_pylist()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"by": "id"}, "`seed` and `by`"),
        ({"hash": "spark"}, "`seed` and `hash`"),
        ({"sort_by": "id"}, "`seed` and `sort_by`"),
        ({"partition_by": "id"}, "`seed` and `partition_by`"),
        ({"split_hot_keys": True}, "`seed` and `split_hot_keys`"),
        ({"append": True}, "`seed` and `append`"),
        ({"table": "delta:t", "replace_partitions": True}, "`seed` and `replace_partitions`"),
        *(({"seed": seed}, "whole number") for seed in ("7", 1.5, True, 1 << 64)),
    ],
)
def test_contradicting_options_are_refused(options, message, tmp_path):
    with pytest.raises(ConfigError, match=message):
        laminar.run_shuffle("in", out=tmp_path / "out", **{"seed": 0, **options})


def test_a_partitioned_table_is_refused(tmp_path):
    rows = pa.table({"id": [1], "day": ["mon"]})
    deltalake.write_deltalake(tmp_path / "table", rows, partition_by="day")
    with pytest.raises(ConfigError, match="partitioned or sorted"):
        laminar.run_shuffle(rows, seed=1, table=f"delta:{tmp_path}/table")


@pytest.mark.slow
async def test_workers_are_killed_while_they_count_read_and_write(spec):
    kills = []
    killer = Killer((after(200), 1), (lambda snapshot: snapshot.rows_saved > 800, 0))

    def on_progress(snapshot):
        if snapshot.phase == "counting" and not kills:
            kills.append(os.kill(snapshot.pids[1], 9))
        killer(snapshot)

    hook = REPORTS_BEFORE_DELIVERING + SMALL_BUCKETS + STALLS_AT_SHARD_4
    with worker_hook(hook), anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec, on_progress)
    assert (len(kills), len(killer.killed)) == (1, 2)
    assert shards_in(spec.out) == reference_shards(MATCHING, 7, 6)
    assert len(os.listdir(spec.out)) == 6


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "note"),
    [
        ({"workers": 3, "threads": 2, "memory_limit_bytes": 64 * MIB}, "resumed: 833 rows"),
        ({"seed": 8}, "starting over instead of resuming: `seed` was 7 and is 8"),
    ],
)
async def test_a_resumed_run_keeps_the_finished_shards_of_its_seed(spec, changes, note):
    with (
        worker_hook(STALLS_AT_SHARD_4),
        anyio.fail_after(TEST_LIMIT_S),
        anyio.CancelScope() as scope,
    ):
        await run_job(spec, lambda snapshot: snapshot.rows_saved > 800 and scope.cancel())
    spec = replace(spec, resume=True, **changes)
    summary = await run_job(spec)
    assert summary.notes[0].startswith(note)
    assert shards_in(spec.out) == reference_shards(MATCHING, spec.seed, 6)
    assert len(os.listdir(spec.out)) == 6


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("change", ["+ 1", "// 2"])
async def test_a_wrong_count_publishes_nothing(spec, change):
    hook = f"""
from laminar.repartition.worker import process
count = process.count_rows
process.count_rows = lambda *arguments: count(*arguments) {change}
"""
    with worker_hook(hook), pytest.raises(InputError, match="since the rows were counted"):
        await run_job(spec)
    assert not spec.out.exists()


@pytest.mark.nightly
@pytest.mark.parametrize("row_bytes", [1000, 2 * MIB])
def test_a_shard_may_exceed_memory(row_bytes, tmp_path):
    rng, limit, group_rows = random.Random(1), 128 * MIB, 8 * MIB // row_bytes
    schema = pa.schema({"id": pa.int64(), "blob": pa.binary()})
    with pq.ParquetWriter(tmp_path / "in.parquet", schema) as writer:
        for first in range(0, 100 * group_rows, group_rows):
            blobs = [rng.randbytes(row_bytes) for _ in range(group_rows)]
            writer.write_table(pa.table([range(first, first + group_rows), blobs], schema))
    options = {"partitions": 1, "workers": 1, "memory_limit_bytes": limit}
    summary = laminar.run_shuffle(tmp_path / "in.parquet", seed=1, out=tmp_path / "out", **options)
    assert shards_in(tmp_path / "out") == reference_shards(range(100 * group_rows), 1, 1)
    assert summary.peak_rss_bytes <= limit + FIXED_PART_BYTES
