"""Invariant: dropping rows before the shuffle does not change the top rows of any group."""

import random

import numpy as np
import pyarrow as pa
import pytest

from laminar.query.plan import windows
from laminar.query.plan.operators import SortKey, TopRows
from laminar.query.worker import top_rows
from tests.query.keyed_tables import family, keyed_table, seeds, write
from tests.query.windows.test_large_windows import SOURCES, order_by
from tests.query.workers import assert_same, duckdb_alone, run

CONDITIONS = ["r <= 3", "r = 1", "r < 3", "r between 2 and 9", "4 > r and v > 9", "r = 2 or j = 1"]
NEIGHBOURS = ["1", "1", "1", "rank() over w", "dense_rank() over w", "cume_dist() over w"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 600))
def test_top_rows_equal_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), rng.choice([90, 900]), hot=rng.choice([0, 0.7]))
    inputs = {"t": write(table, tmp_path / "t")}
    function = rng.choice(windows.RANKS)
    order = order_by(rng, "v") if function == "row_number" or seed % 2 else order_by(rng)
    keys = rng.choice(["", "partition by k", "partition by j", "partition by v % 3, k"])
    calls = f"{function}() over w r, {rng.choice(NEIGHBOURS)} n"
    ranked = f"select j, v, {calls} from {rng.choice(SOURCES)} t window w as ({keys} {order})"
    text = f"select * from ({ranked}) where {rng.choice(CONDITIONS)}"
    expected = duckdb_alone(text, inputs)
    for share in (0, 1):
        monkeypatch.setattr(top_rows, "KEPT_SHARE_MAX", share)
        assert_same(run(text, inputs, workers=2).table, expected, ordered=False)


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "groups"), [("", 1), ("partition by k", 3)])
def test_each_task_sends_only_its_top_rows(keys, groups, tmp_path):
    inputs = {"t": write(pa.table({"k": [0, 1, None] * 200, "v": range(600)}), tmp_path / "t")}
    outcome = run(f"select v from t qualify rank() over ({keys} order by v desc) <= 2", inputs)
    assert outcome.sizes[0].rows == outcome.sizes[0].tasks * groups * 2


@pytest.mark.parametrize("groups", [np.arange(100), np.zeros(100)], ids=["unique keys", "ties"])
def test_few_chunks_are_examined_if_no_row_is_dropped(groups, monkeypatch):
    examined = []
    choose = top_rows._choose_rows
    monkeypatch.setattr(top_rows, "_choose_rows", lambda *args: examined.append(1) or choose(*args))
    batches = [pa.record_batch({"k": groups, "v": np.ones(100)})] * 500
    top = TopRows("rank", 1, (0,), (SortKey(1, False, False),))
    assert list(top_rows.top_rows(iter(batches), top, chunk_bytes=1)) == batches
    assert len(examined) == 3
