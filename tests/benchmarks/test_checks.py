"""The contests reject wrong output."""

from contextlib import nullcontext

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from benchmarks.errors import ChildError
from benchmarks.streaming.engines import Task, check
from benchmarks.workload import check_last, small_batches


@pytest.mark.parametrize(
    ("query", "auctions", "values", "correct"),
    [
        ("sum", [123, 7, 123], [1, 4, 3], True),
        ("sum", [123, 7], [1, 4], False),
        ("q2", [123, 123], [2, 1], True),
        ("q2", [123, 123], [1, 1], False),
        ("q2", [123, 123, 123], [1, 2, 2], False),
    ],
)
def test_nexmark_output(tmp_path, query, auctions, values, correct):
    bids = pa.table({"auction": [123, 123, 7], "price": [1, 2, 4]})
    pq.write_table(bids, tmp_path / "bid.parquet")
    (tmp_path / "out").mkdir()
    pq.write_table(pa.table({"auction": auctions, "total": values}), tmp_path / "out" / "part")
    with nullcontext() if correct else pytest.raises(ChildError, match="checksum"):
        check(Task(query, 3), tmp_path, tmp_path / "out")


def test_last_batch_may_be_merged_but_not_skipped():
    sent = small_batches(3)
    check_last(sent, 5, pa.concat_batches(sent[:2]))
    with pytest.raises(ChildError, match="batch 5"):
        check_last(sent, 5, sent[2])
