"""Windows and recursions on inputs beyond the memory limit, with real worker processes."""

from hashlib import md5

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.io.memory_budget import MIB

LIMIT_BYTES = 64 * MIB
ROWS = 3_200_000
SPINE = "with recursive r(n) as (select 0 union all select n + 1 from r where n < 9)"
SUMS = {
    "select s, count(*) over () c from t": ROWS**2,
    "select s, count(*) over (partition by id % 2) c from t": ROWS**2 // 2,
    "select s, sum(count(*)) over () c from t group by s": ROWS**2,
    "select s, ntile(4) over (order by md5(s)) c from t": ROWS * 10 // 4,
    "select s, row_number() over (order by id % 2) c from t": ROWS * (ROWS + 1) // 2,
    "select s, rank() over (order by id % 2) c from t": ROWS + ROWS**2 // 4,
    "select s, last_value(nullif(id % 2, 0)) ignore nulls "
    "over (partition by id / 1000 order by id) c from t": ROWS - ROWS // 1000,
    f"{SPINE} select s, 1 c from r join t a on id % 10 = n join t b using (s)": ROWS,
}
"""Queries, and the sum of their column ``c``."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("beyond")
    for part, ids in enumerate(np.split(np.arange(ROWS), 16)):
        table = pa.table({"id": ids, "s": pc.utf8_rpad(pa.array(ids).cast(pa.string()), 200)})
        assert 16 * table.nbytes >= 10 * LIMIT_BYTES
        pq.write_table(table, folder / f"{part}.parquet", row_group_size=20_000)
    return folder


@pytest.mark.nightly
@pytest.mark.parametrize(("text", "expected"), SUMS.items())
def test_a_query_finishes_on_ten_times_the_limit(text, expected, folder):
    options = {"workers": 2, "threads": 1, "memory_limit_bytes": LIMIT_BYTES}
    result = laminar.sql(f"select sum(c), sum(length(s)) from ({text})", {"t": folder}, **options)
    assert [column[0].as_py() for column in result.read_all()] == [expected, 200 * ROWS]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "key", "expected"),
    [
        ("ntile(8)", "md5(id::text)", lambda place: 1 + place // 5000),
        ("rank()", "arrow_cast(md5(id::text), 'BinaryView')", lambda place: 1 + place),
    ],
    ids=["text", "binary"],
)
def test_wide_rows_are_ranked_by_a_key_that_is_a_view(function, key, expected, tmp_path):
    ids = range(40_000)
    docs = pa.table({"id": ids, "s": [f"{number:09} " * 200 for number in ids]})
    pq.write_table(docs, tmp_path / "t.parquet", row_group_size=1000)
    options = {"workers": 1, "threads": 1, "memory_limit_bytes": LIMIT_BYTES}
    text = f"select *, {function} over (order by {key}) c from t"
    result = laminar.sql(text, {"t": tmp_path / "t.parquet"}, **options).read_all()
    order = sorted(ids, key=lambda number: md5(b"%d" % number).hexdigest())
    ranked = docs.take(order).append_column("c", pa.array(map(expected, ids)))
    assert result.sort_by("id").cast(ranked.schema).equals(ranked.sort_by("id"))
