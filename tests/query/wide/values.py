"""Embeddings, tensors, blobs and images, and queries that only move and compare them.

The oracle never sees such a value. DuckDB runs the query on the position of each value in a sorted
list, and the positions in its result are replaced with the values.
"""

import random

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from tests.query.workers import assert_same, run

VALUE_COUNT = 6
VECTORS = [[number // 2 - 1.0, number + 0.5, 0.0, 2.0] for number in range(VALUE_COUNT)]
MATRICES = [[vector[:2], vector[2:]] for vector in VECTORS]
TOKENS = [[7] * number for number in range(VALUE_COUNT)]
BLOBS = [b"\xff" * 2000 + bytes([number]) for number in range(VALUE_COUNT)]
EMBEDDING = pa.list_(pa.float32(), 4)
IMAGE = pa.struct({"bytes": pa.binary(), "path": pa.string()})
ARRAY_2D = {
    "ARROW:extension:name": "datasets.features.features.Array2DExtensionType",
    "ARROW:extension:metadata": '[[2, 2], "float32"]',
}
KINDS = {
    "embedding": pa.array(VECTORS, EMBEDDING),
    "half": pa.array(VECTORS, EMBEDDING).cast(pa.list_(pa.float16(), 4)),
    "quantized": pa.array([[1, number] for number in range(VALUE_COUNT)], pa.list_(pa.int8(), 2)),
    "required": pa.array(VECTORS, pa.list_(pa.field("element", pa.float32(), False), 4)),
    "floats": pa.array(VECTORS),
    "tokens": pa.array(TOKENS, pa.large_list(pa.int32())),
    "tensor": pa.fixed_shape_tensor(pa.float32(), [2, 2]).wrap_array(pa.array(VECTORS, EMBEDDING)),
    "array2d": pa.array(MATRICES, pa.list_(pa.list_(pa.float32()))),
    "matrix": pa.array(MATRICES, pa.list_(pa.list_(pa.float32(), 2), 2)),
    "chunks": pa.array([[vector] for vector in VECTORS], pa.list_(EMBEDDING)),
    "record": pa.array(
        [{"vector": vector} for vector in VECTORS], pa.struct({"vector": EMBEDDING})
    ),
    "blob": pa.array(BLOBS),
    "image": pa.array([{"bytes": blob} for blob in BLOBS], IMAGE),
    "images": pa.array([[{"bytes": blob}] for blob in BLOBS], pa.list_(IMAGE)),
}

STEPS = [
    "select * from {t} where id % 3 > 0",
    "select distinct * from {t}",
    "select distinct on (k) * from {t} order by k, id",
    "select distinct on (v) * from {t} order by v, id",
    "select distinct on (id) * from {t}",
    "select min(id) id, count(*) k, v from {t} group by v",
    "select 2 * min(id) + grouping(v) id, count(*) k, v from {t} group by rollup (v)",
    "select id, min(k) k, first_value(v) v from {t} group by id",
    "select min(id) id, k, last_value(v order by id) v from {t} group by k",
    "select 1 id, 1 k, first_value(v order by id) v from {t}",
    "select min(id) id, k, max_by(v, id) v from {t} group by k",
    "select min(id) id, k, max(v) v from {t} group by k",
    "select 1 id, 1 k, min(v) v from {t}",
    "select id, min(k) k, array_agg(v)[1] v from {t} group by id",
    "select min(id) id, k, array_agg(v order by id)[2] v from {t} group by k",
    "select min(id) id, k, array_agg(distinct v order by v)[1] v from {t} group by k",
    (
        "select unnest(a) id, k, unnest(b) v from"
        " (select k, array_agg(id order by id) a, array_agg(v order by id) b from {t} group by k)"
    ),
    "select min(id) id, count(distinct v) k, min_by(v, id) v from {t} s group by s.k",
    "select * from {t} union select * from {t} where k = 1",
    "select * from {t} where id % 2 = 0 union all select * from u where id % 2 = 1",
    "select * from {t} where id >= 0 union all select -1, 1, null",
    "select * from {t} except select * from u",
    "select * from {t} intersect all select * from {t} where k > 0",
    "select id, k, lag(v) over (partition by k order by id) v from {t}",
    "select id, k, nth_value(v, 2) over (partition by k order by id) v from {t}",
    "select id, k, last_value(v ignore nulls) over (order by id) v from {t}",
    "select id, k, max(v) over (order by id rows 2 preceding) v from {t}",
    "select id, k, (array_agg(v) over (partition by k order by id))[2] v from {t}",
    "select id, count(*) over (partition by v) k, v from {t}",
    "select id, rank() over (order by v) k, v from {t}",
    "select a.id, a.k, u.v from {t} a left join u on a.id = 2 * u.id",
    "select 100 * a.id + u.id id, a.k, v from {t} a join u using (v) where u.id < 5",
    "select a.id, a.k, u.v from {t} a, u where u.id = 3",
    "select a.id, a.k, u.v from {t} a left join u on a.k > u.id and u.id = 1",
    "select * from {t} where v in (select v from u where id < 4)",
    "select * from {t} where v not in (select v from u where id < 4 and v is not null)",
    "select id, k, (select v from u where id = 2) v from {t}",
    "select id, k, (select v from u where u.id = a.k) v from {t} a",
    "select id, k, case when k > 1 then v end v from {t}",
    "select id, a.k, case when a.v < u.v then a.v else u.v end v from {t} a join u using (id)",
    "select id, a.k, coalesce(a.v, u.v) v from {t} a join u using (id)",
    "select id, a.k, nullif(a.v, u.v) v from {t} a join u using (id)",
    "select id, k, [v, v][2] v from {t}",
    "select * from {t} order by v desc, id limit 9",
    "select * from {t} order by k, id",
]
"""Each step reads and gives the columns ``id``, which is unique, ``k`` and ``v``."""


def write_tables(folder, kind, seed, formats, null_share):
    """Write ``t`` and ``u``. Returns their paths, and the tables of positions for the oracle."""
    rng = random.Random(seed)
    paths, oracle_tables = {}, {}
    for name, file_format in zip("tu", formats, strict=True):
        positions = [
            None if rng.random() < null_share else rng.randrange(VALUE_COUNT) for _ in range(30)
        ]
        keys = [rng.randrange(4) for _ in positions]
        oracle_tables[name] = pa.table({"id": range(30), "k": keys, "v": positions})
        field = pa.field("v", KINDS[kind].type, metadata=ARRAY_2D if kind == "array2d" else None)
        table = oracle_tables[name].set_column(2, field, KINDS[kind].take(positions))
        paths[name] = folder / name
        paths[name].mkdir()
        for start in (0, 15):
            path = paths[name] / f"{start}.{file_format}"
            if file_format == "parquet":
                pq.write_table(table.slice(start, 15), path, row_group_size=8)
            else:
                with pa.ipc.new_file(path, table.schema) as writer:
                    writer.write_table(table.slice(start, 15), 8)
    return paths, oracle_tables


def check(steps, kind, paths, oracle_tables):
    """Compare a chain of steps with the oracle, and return Laminar's result."""
    text = steps[0].format(t="t")
    for number, step in enumerate(steps[1:]):
        text = f"with s{number} as ({text}) " + step.format(t=f"s{number}")
    with duckdb.connect() as oracle:
        oracle.sql("set default_null_order = 'nulls_last_on_asc_first_on_desc'")
        for name, table in oracle_tables.items():
            oracle.register(name, table)
        in_duckdb = text.replace("_value(v order", "(v order").replace("_value(v)", "(v)")
        expected = oracle.sql(in_duckdb).to_arrow_table()
    expected = expected.set_column(2, "v", KINDS[kind].take(expected["v"].combine_chunks()))
    found = run(text.replace(" ignore nulls)", ") ignore nulls"), paths, workers=2).table
    assert_same(found, expected, ordered=False)
    return found
