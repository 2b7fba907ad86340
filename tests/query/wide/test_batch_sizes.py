"""Batches shrink for wide rows, and only for those."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.query.memory import Memory
from tests.query.workers import run

BATCH_BYTES = 64 << 10


@pytest.fixture
def batches_of(tmp_path, monkeypatch):
    monkeypatch.setattr(Memory, "batch_bytes", BATCH_BYTES)
    texts = [f"{number:20000}" for number in range(100)]
    pq.write_table(pa.table({"id": range(100), "text": texts}), tmp_path / "t.parquet")
    params = {"ids": list(range(5000)), "long": "x" * 20_000}
    return lambda text: run(text, {"t": tmp_path}, workers=1, params=params).table.to_batches()


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select * from t where id > 3 order by id desc",
        "select text, value from t, range(100) where id = 1",
        "select repeat('x', 20000 + id) from t where id > 3",
        "select id::text || $long from t",
    ],
)
def test_batches_of_wide_rows_follow_bytes(text, batches_of):
    assert max(batch.nbytes for batch in batches_of(text)) <= 2 * BATCH_BYTES


@pytest.mark.slow
def test_unread_columns_and_long_constants_leave_batches_large(batches_of):
    text = "select repeat('*', length((id * 99999)::text)) from t where array_has($ids, id)"
    assert list(map(len, batches_of(text))) == [100]


@pytest.mark.slow
@pytest.mark.parametrize(("copies", "batch_rows"), [(1, 100), (100, 5)])
def test_a_rare_wide_value_shrinks_batches_if_a_join_repeats_it(
    copies, batch_rows, tmp_path, monkeypatch
):
    monkeypatch.setattr(Memory, "batch_bytes", BATCH_BYTES)
    inputs = {name: tmp_path / f"{name}.parquet" for name in "tu"}
    texts = ["x" * 100_000, *map(str, range(4999))]
    pq.write_table(pa.table({"id": range(5000), "text": texts}), inputs["t"])
    pq.write_table(pa.table({"id": [number // copies for number in range(100)]}), inputs["u"])
    result = run("select text from u join t using (id)", inputs, workers=1).table
    assert len(result) == 100
    assert max(map(len, result.to_batches())) == batch_rows
