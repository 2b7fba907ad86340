"""Recovery of late sinks that share an output, or that were removed between runs."""

import time
from itertools import count

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import JobError


class Interrupted(Exception):
    pass


def windows(folder, times, *late_sinks):
    """One window for each late sink. The source stays open until there is a file ``end``."""

    def read(start):
        for number in count(start):
            if number == 0:
                yield pa.record_batch(
                    {"k": [1] * len(times), "at": pa.array(times, "timestamp[s]")}
                )
            elif (folder / "end").exists():
                return
            else:
                time.sleep(0.02)
                yield pa.record_batch({"k": pa.array([], pa.int64())})

    keyed = flow.read(flow.batches(read)).event_time("at").key_by("k")
    return flow.combine(
        *(
            keyed.window(10, late=sink).aggregate(n="count").write(flow.parquet(folder / str(n)))
            for n, sink in enumerate(late_sinks)
        )
    )


def interrupt(job, folder):
    """Run until a checkpoint covers the rows, and let the next run end."""
    checkpoints = set()

    def stop(progress):
        if progress.rows_read:
            checkpoints.add(progress.checkpoint)
        if len(checkpoints) > 2:
            raise Interrupted

    with pytest.raises(Interrupted):
        flow.run(job, workers=1, store=folder / "state", checkpoint_every_s=0.1, on_progress=stop)
    (folder / "end").touch()


@pytest.mark.slow
def test_sinks_that_share_a_folder_keep_each_others_pending_rows(tmp_path):
    sinks = [flow.parquet(tmp_path / "late", file_age_s=age) for age in (3600, 7200)]
    job = windows(tmp_path, [1, None], *sinks)
    interrupt(job, tmp_path)
    flow.run(job, workers=1, store=tmp_path / "state")
    assert pq.read_table(tmp_path / "late").to_pylist() == [{"k": 1, "at": None}] * 2


@pytest.mark.slow
def test_a_late_sink_can_be_removed_unless_it_has_pending_rows(tmp_path):
    empty, pending = tmp_path / "empty", tmp_path / "pending"
    for folder, times in ((empty, [1, 2]), (pending, [1, None])):
        interrupt(windows(folder, times, flow.parquet(folder / "late", file_age_s=3600)), folder)
    flow.run(windows(empty, [1, 2], None), workers=1, store=empty / "state")
    assert pq.read_table(empty / "0")["n"].to_pylist() == [2]
    with pytest.raises(JobError, match="has rows for the removed sink '0-late'"):
        flow.run(windows(pending, [1, None], None), workers=1, store=pending / "state")
