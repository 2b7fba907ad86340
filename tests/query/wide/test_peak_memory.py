"""A worker stays within its memory limit on wide rows, also if the query makes or repeats them."""

import shutil

import datafusion
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.io.memory_budget import MIB

LIMIT_BYTES = 256 * MIB
PROCESS_BYTES = 256 * MIB

QUERIES = {
    "sort": ("select * from images order by md5(id::text)", 240),
    "sort of 5 MB": ("select * from videos order by k, id desc", 100),
    "top-k": ("select * from images order by id desc limit 100", 100),
    "small top-k": ("select * from videos order by id desc limit 3", 3),
    "filter": ("select * from images where id % 5 > 0", 192),
    "distinct": ("select distinct * from images", 240),
    "distinct embeddings": ("select distinct v from vectors", 100_000),
    "first embeddings": ("select first_value(v) v from vectors group by id", 100_000),
    "distinct on": ("select distinct on (id) * from images", 240),
    "max_by": ("select id / 2, max_by(v, id) from videos group by 1", 50),
    "window": ("select *, row_number() over (partition by k order by id) from images", 240),
    "window of 5 MB": ("select *, rank() over (partition by k order by id) from videos", 100),
    "self-join": ("select a.v, b.v w from images a join images b using (id)", 240),
    "repeating join": ("select n.id, v from numbers n join images i on i.id = n.k", 300),
    "join of an outlier": ("select n.id, v from numbers n join outlier o on o.id = n.k / 9", 300),
    "cross join": ("select n.id, v from numbers n, images i where i.id = 1", 300),
    "subquery": ("select id, (select v from outlier where id = 0) v from numbers", 300),
    "unnest": ("select v, unnest(range(300)) n from images where id = 1", 300),
    "unnest beside an outlier": (
        "select v, unnest(range(case id when 0 then 300 else 1 end)) n from outlier",
        60_300,
    ),
    "probing outlier": (
        "select n.id, v from (select id, k / 9 z from numbers) n join outlier o on o.id = z",
        300,
    ),
    "outlier in a nested loop": (
        "select n.id, v from numbers n join outlier o on o.id * 1000 <= n.id",
        300,
    ),
    "repeat": ("select repeat('ab', 1000000 + id) v from numbers", 300),
    "series": ("select rpad(value::text, 2000000, 'x') v from range(300)", 300),
    "string_agg": (
        "select * from numbers, (select string_agg(md5(id::text), '') v from outlier)",
        300,
    ),
    "function": ("select render(id) v from numbers", 300),
    "dictionary": ("select * from repeated order by id desc", 600),
    "compressed": ("select * from compressed order by id desc", 300),
    "skewed": ("select * from skewed order by id desc", 100_240),
}
TABLES = ("numbers", "images", "videos", "vectors", "outlier", "repeated", "compressed", "skewed")
QUICK = ("join of an outlier", "unnest beside an outlier", "function")


def render(ids):
    return pa.array([bytes(2_000_000)] * len(ids))


def write(path, groups, **options):
    """Write a row group for each list of values."""
    schema = pa.schema({"id": pa.int64(), "k": pa.int64(), "v": pa.array(groups[0][:1]).type})
    start = 0
    with pq.ParquetWriter(path, schema, write_batch_size=1, **options) as writer:
        for values in groups:
            ids = np.arange(start, start + len(values))
            writer.write_table(pa.table([ids, ids % 3, values], schema))
            start += len(values)


def write_input(name, path):
    rng = np.random.default_rng(0)
    if name == "numbers":
        pq.write_table(pa.table({"id": range(300), "k": [0, 1, 2] * 100}), path)
    elif name == "images":
        write(path, [[{"bytes": rng.bytes(2_000_000), "path": "a"} for _ in range(10)]] * 24)
    elif name == "videos":
        write(path, [[rng.bytes(5_000_000) for _ in range(20)]] * 5)
    elif name == "vectors":
        vectors = pa.FixedSizeListArray.from_arrays(rng.random(25_600_000, np.float32), 256)
        pq.write_table(pa.table({"id": range(100_000), "v": vectors}), path, row_group_size=5000)
    elif name == "outlier":
        write(path, [[rng.bytes(2_000_000), *[b"x"] * 60_000]])
    elif name == "repeated":
        write(path, [["x" * 900_000] * 300] * 2)
    elif name == "compressed":
        write(path, [["x" * 2_000_000] * 150] * 2, use_dictionary=False, compression="zstd")
    else:
        groups = [[b"x"] * 50_000 + [bytes(2_000_000)] * 120] * 2
        write(path, groups, use_dictionary=False, compression="zstd")


def run_query(name, folder, out, threads):
    text, _ = QUERIES[name]
    inputs = {}
    for table in TABLES:
        if table in text:
            inputs[table] = folder / f"{table}.parquet"
            if not inputs[table].exists():
                write_input(table, inputs[table])
    udf = datafusion.udf(render, [pa.int64()], pa.binary(), "immutable", "render")
    size = {"workers": 1, "threads": threads, "memory_limit_bytes": LIMIT_BYTES}
    return laminar.sql(text, inputs, udfs=[udf] if "render" in text else [], out=out, **size)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    yield (path := tmp_path_factory.mktemp("wide"))
    shutil.rmtree(path)


@pytest.mark.sampled
@pytest.mark.fresh_processes
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow if name in QUICK else pytest.mark.nightly)
        for name in QUERIES
    ],
)
def test_a_worker_stays_within_its_limit(name, folder, tmp_path):
    summary = run_query(name, folder, tmp_path / "out", threads=2)
    rows = sum(pq.read_metadata(path).num_rows for path in tmp_path.glob("out/*.parquet"))
    shutil.rmtree(tmp_path / "out")
    assert rows == QUERIES[name][1]
    assert summary.peak_rss_bytes <= LIMIT_BYTES + PROCESS_BYTES
