"""Staged sinks in real jobs."""

import os
import shutil
import signal
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import deltalake
import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, JobError, LaminarError, OutputError
from laminar.flow.runtime.staged_output import CHECKPOINT_BYTES, WAITING_SHARES_MAX
from laminar.flow.staging.backlog import COMMIT_BYTES_MAX
from tests.flow.staging.targets import add_file, on, on_all, run

slow = pytest.mark.slow


def totals(folder, sink, factor=1, **options):
    def scaled(rows):
        return {"k": rows["k"], "v": rows["v"].to_numpy() * factor}

    rows = flow.read(flow.folder(folder / "in")).map(scaled)
    job = rows.key_by("k").aggregate(total=("v", "sum"), name="totals").write(sink, name="totals")
    return run(job, folder, available_now=True, **options)


@on("sqlite")
def test_a_running_aggregate_keeps_a_table_current(target, tmp_path):
    add_file(tmp_path, "1,5", "2,2", "1,1")
    totals(tmp_path, target.sink(key="k"))
    assert target.rows() == [(1, 6), (2, 2)]


@slow
@on_all
def test_a_lost_store_is_refused_and_a_rebuild_replaces_stale_values(target, tmp_path):
    add_file(tmp_path, "1,5", "2,2")
    totals(tmp_path, target.sink(key="k"), factor=10, workers=2)
    shutil.rmtree(tmp_path / "state")
    for file in (tmp_path / "in").iterdir():
        file.touch()
    with pytest.raises(OutputError, match="the store is missing, or an older copy"):
        totals(tmp_path, target.sink(key="k"))
    totals(tmp_path, target.sink(key="k"), allow_duplicates=True)
    add_file(tmp_path, "1,-1")
    totals(tmp_path, target.sink(key="k"), workers=3)
    assert target.rows() == [(1, 4), (2, 2)]


@slow
@on_all
def test_a_restored_store_is_refused_until_the_user_accepts_it(target, tmp_path):
    sink = target.sink(key="k")
    add_file(tmp_path, "1,5")
    totals(tmp_path, sink)
    shutil.copytree(tmp_path / "state", tmp_path / "backup")
    add_file(tmp_path, "1,1")
    totals(tmp_path, sink)
    shutil.rmtree(tmp_path / "state")
    shutil.copytree(tmp_path / "backup", tmp_path / "state")
    with pytest.raises(OutputError, match="the store is missing, or an older copy"):
        totals(tmp_path, sink)
    assert "may now be written again" in totals(tmp_path, sink, allow_duplicates=True)
    add_file(tmp_path, "1,1")
    assert "warning" not in totals(tmp_path, sink)
    assert target.rows() == [(1, 7)]


@slow
@on_all
def test_a_lost_table_is_refused_until_the_user_accepts_it(target, tmp_path):
    add_file(tmp_path, "1,5", "2,2")
    totals(tmp_path, target.sink(key="k"))
    target.drop()
    add_file(tmp_path, "1,1")
    with pytest.raises(OutputError, match="lacks rows") as caught:
        totals(tmp_path, target.sink(key="k"))
    Path(str(caught.value).rpartition("the empty file ")[2]).touch()
    totals(tmp_path, target.sink(key="k"))
    assert target.rows() == [(1, 6)]


@slow
def test_a_slow_commit_delays_no_checkpoint_until_the_backlog_is_full(tmp_path):
    """The first call returns only when checkpoints have filled the backlog."""
    batch_bytes, count = 4 << 20, 150
    backlog_bytes = WAITING_SHARES_MAX * CHECKPOINT_BYTES

    def batches(start):
        for number in range(start, count):
            yield pa.record_batch({"n": np.full(batch_bytes // 8, number)})

    def staged_bytes():
        return sum(file.stat().st_size for file in tmp_path.rglob("[0-9]*.arrow"))

    def function(rows, batch_id):
        if not (tmp_path / "calls").exists():
            while staged_bytes() < backlog_bytes - 2 * batch_bytes:
                time.sleep(0.01)
            time.sleep(0.5)  # an unlimited job would go on meanwhile
            assert staged_bytes() <= backlog_bytes + 4 * batch_bytes
            assert len(list(tmp_path.rglob("ready/*"))) > 1
        with (tmp_path / "calls").open("a") as calls:
            calls.write(f"{batch_id} {rows.nbytes}\n")

    job = flow.read(flow.batches(batches)).write(flow.for_each_batch(function))
    run(job, tmp_path, checkpoint_every_s=3600)
    sizes = [int(line.split()[1]) for line in (tmp_path / "calls").read_text().splitlines()]
    assert sum(sizes) == count * batch_bytes
    assert max(sizes) <= COMMIT_BYTES_MAX


@slow
@on_all
def test_readers_see_whole_checkpoints_while_workers_are_killed(target, tmp_path):
    """Each batch adds 1 to every key, so all totals of a checkpoint are equal."""
    keys, kills, seen = 50, [], set()

    def batches(start):
        for _ in range(start, 10**9):
            if (tmp_path / "end").exists():
                return
            time.sleep(0.01)
            yield pa.record_batch({"k": np.arange(keys)})

    def read_and_kill(progress):
        if len({marker.parent for marker in tmp_path.rglob("applied/*")}) < 2:
            return
        rows = target.rows()
        assert len(rows) == keys
        (total,) = {total for _, total in rows}
        assert total >= max(seen, default=0)
        if total not in seen and progress.restarts == len(kills) and len(progress.pids) == 2:
            if len(kills) == 3:
                (tmp_path / "end").touch()
            else:
                kills.append(progress.pids[len(kills) % 2])
                os.kill(kills[-1], signal.SIGKILL)
        seen.add(total)

    def count(rows, batch_id):
        with closing(sqlite3.connect(tmp_path / "calls.db")) as calls, calls:
            calls.execute("CREATE TABLE IF NOT EXISTS calls (id, count, UNIQUE (id, count))")
            calls.execute("INSERT OR IGNORE INTO calls VALUES (?, ?)", [batch_id, len(rows)])

    rows = flow.read(flow.batches(batches))
    counts = rows.key_by("k").aggregate(total="count").write(target.sink(key="k"))
    job = flow.combine(counts, rows.write(flow.for_each_batch(count)))
    options = {"checkpoint_every_s": 0.05, "on_event": lambda _: None}
    flow.run(job, workers=2, store=tmp_path / "state", on_progress=read_and_kill, **options)
    with closing(sqlite3.connect(tmp_path / "calls.db")) as calls:
        ((total,),) = calls.execute("SELECT sum(count) FROM calls")
    assert dict(target.rows()) == dict.fromkeys(range(keys), total // keys)


@slow
def test_a_sink_cannot_be_removed_before_it_has_applied_its_rows(tmp_path):
    add_file(tmp_path, "1,1")
    rows = flow.read(flow.folder(tmp_path / "in"))
    files = rows.write(flow.parquet(tmp_path / "out"), name="files")

    def with_function(function):
        return flow.combine(files, rows.write(flow.for_each_batch(function), name="function"))

    with pytest.raises(JobError, match="ZeroDivisionError"):
        run(with_function(lambda *_: 1 / 0), tmp_path, available_now=True)
    with pytest.raises(JobError, match="has rows that it has not applied"):
        run(files, tmp_path, available_now=True)
    save = with_function(lambda rows, _: (tmp_path / "got").write_text(str(rows.to_pylist())))
    run(save, tmp_path, available_now=True)
    add_file(tmp_path, "2,2")
    assert "was removed" in run(files, tmp_path, available_now=True)
    assert (tmp_path / "got").read_text() == "[{'k': 1, 'v': 1}]"


@slow
@on("delta")
def test_a_changed_key_is_refused(target, tmp_path):
    add_file(tmp_path, "1,1")
    rows = flow.read(flow.folder(tmp_path / "in"))
    run(rows.write(target.sink(key="k")), tmp_path, available_now=True)
    for options in ({"key": "v"}, {}):
        with pytest.raises(ConfigError, match="changed since its checkpoint"):
            run(rows.write(target.sink(**options)), tmp_path, available_now=True)


@slow
def test_a_watched_folder_skips_the_table_and_the_rejected_rows(tmp_path):
    add_file(tmp_path, "1,1", ",2")
    sink = flow.delta(tmp_path / "in/table", key="k", rejected=tmp_path / "in/aside")
    for _ in range(2):
        run(flow.read(flow.folder(tmp_path / "in")).write(sink), tmp_path, available_now=True)
    assert deltalake.DeltaTable(tmp_path / "in/table").version() == 1
    assert len(os.listdir(tmp_path / "in/aside")) == 1


class Wrapper:
    def __init__(self, sink):
        self.kind, self.begin = sink.kind, sink.begin
        self.commit, self.abandon = sink.commit, sink.abandon

    def planned(self, *, resuming):
        return self


@slow
def test_a_wrapped_sink_is_refused(tmp_path):
    add_file(tmp_path, "1,1")
    job = flow.read(flow.files(tmp_path / "in")).write(Wrapper(flow.for_each_batch(print)))
    with pytest.raises(LaminarError, match="cannot be wrapped"):
        run(job, tmp_path)
