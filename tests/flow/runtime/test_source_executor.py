"""The threads of a worker's sources."""

import threading

import pyarrow as pa
import pytest

from laminar import flow

SOURCES = 45  # more than anyio's shared threads
MEETING = threading.Barrier(SOURCES, timeout=20)


def one_row(start):
    return [pa.record_batch({"k": [1]})][start:]


def meet(batch):
    MEETING.wait()
    return batch


@pytest.mark.slow
def test_sources_that_wait_do_not_use_up_the_threads_of_a_worker(tmp_path):
    first, *others = (flow.read(flow.batches(one_row)).map(meet) for _ in range(SOURCES))
    job = first.union(*others).write(flow.parquet(tmp_path / "out"))
    done = flow.run(job, workers=1, store=tmp_path / "state", on_event=str)
    assert done.rows_written == SOURCES
