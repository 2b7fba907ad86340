"""A job whose state outgrows its memory fails with the remedy, and resumes with more."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import JobError

BATCHES, ROWS = 30, 50_000


@pytest.mark.fresh_processes
@pytest.mark.slow
def test_growing_state_warns_then_fails_the_job_which_can_resume(tmp_path):
    def job(free_bytes):
        def keys(start):
            from laminar.state import memory_guard

            memory_guard.CHECK_INTERVAL_S, memory_guard.free_bytes = 0, lambda: free_bytes
            for number in range(start, BATCHES):
                yield pa.record_batch({"key": np.arange(number * ROWS, (number + 1) * ROWS)})

        unique = flow.read(flow.batches(keys)).key_by("key").deduplicate()
        return unique.write(flow.parquet(tmp_path / "out"))

    events = []
    with pytest.raises(JobError, match=r"most of it for the deduplicate by key.*with ttl\(\)"):
        flow.run(job(100 << 20), workers=1, store=tmp_path / "state", on_event=events.append)
    assert any("The job fails when that runs out" in event for event in events)
    flow.run(job(1 << 40), workers=1, store=tmp_path / "state")
    found = np.sort(pq.read_table(tmp_path / "out")["key"])
    assert np.array_equal(found, np.arange(BATCHES * ROWS))
