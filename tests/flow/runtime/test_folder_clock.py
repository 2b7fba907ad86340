"""Invariant: the order in which a backlog is read makes no row late."""

import json
import time
from random import Random

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv as pacsv
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.flow.connectors.source_context import READING, SourceContext
from laminar.flow.connectors.watching import backlog
from laminar.flow.connectors.watching.lanes import lane_of
from laminar.flow.control.preparation import prepared
from laminar.flow.operators.times import times_of
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.source_reader import SourceReader, initial_reports
from laminar.storage.opening import open_store
from tests.iceberg_catalog import catalog
from tests.inputs import tables
from tests.seeds import seeds

__all__ = ["catalog"]

SECOND = 10**6
SCHEMA = pa.schema({"id": pa.int64(), "ts": pa.timestamp("us")})
KINDS = ("parquet", "no statistics", "csv", "computed time", *tables.KINDS)


class Workers:
    """The source side of a job. No row may be behind the watermark when it is read."""

    def __init__(self, stream, folder, workers):
        job = (
            stream.key_by("id").session(1).aggregate(n="count").write(flow.parquet(folder / "out"))
        )
        self._store = open_store(str(folder / "state"))
        self._plan = prepared(job, self._store, "job", resuming=False)
        self._positions, self.ids, self.ahead_s = {}, [], 0
        self.restart(workers)

    def restart(self, workers):
        plan, [stage] = self._plan, self._plan.sources
        saved = SavedPositions(plan, json.loads(json.dumps(self._positions)))
        reports = initial_reports(plan, workers)
        self.readers = [
            SourceReader(plan, stage, saved, reports, n, workers) for n in range(workers)
        ]
        self._items = [stage.source.read(dict(reader.positions)) for reader in self.readers]
        self._context = SourceContext(self._store, "job", "0", {}, self.readers[0].event_times)
        for reader in self.readers:
            self._positions |= reader.start().positions

    @property
    def watermark(self):
        return min(reader.sent["0"] for reader in self.readers)

    def read(self, worker):
        """Process the next item, and return it."""
        token = READING.set(self._context)
        try:
            item = next(self._items[worker])
        finally:
            READING.reset(token)
        self.take(worker, item)
        return item

    def drain(self, worker):
        while self.read(worker):
            pass

    def take(self, worker, item=None, elapsed_s=0):
        before = self.watermark
        turn = self.readers[worker].take(item, time.time_ns() // 1000, elapsed_s * SECOND)
        self._positions |= turn.positions
        for batch in (batch for _, batch in turn.batches if len(batch)):
            times = times_of(batch, "ts")
            assert times.min() >= before
            self.ids += batch["id"].to_pylist()
            self.ahead_s = max(self.ahead_s, (int(times.max()) - self.watermark) / SECOND)


def rows_at(seconds):
    return pa.table([seconds, [second * SECOND for second in seconds]], schema=SCHEMA)


def reversed_time(batch):
    return batch.set_column(1, "ts", pc.negate(batch["ts"].cast("int64")).cast(SCHEMA[1].type))


def stream_of(kind, files, request):
    if kind in tables.KINDS:
        table = tables.create(kind, request, SCHEMA)
        for seconds in files:
            table.append(rows_at(seconds).to_pylist())
        return flow.read(flow.folder(table.name))
    (folder := request.getfixturevalue("tmp_path") / "in").mkdir()
    for number, rows in enumerate(map(rows_at, files)):
        if kind == "csv":
            pacsv.write_csv(rows, folder / f"{number}.csv")
        else:
            options = {"row_group_size": 2, "write_statistics": kind != "no statistics"}
            pq.write_table(rows, folder / f"{number}.parquet", **options)
    stream = flow.read(flow.folder(folder))
    return stream.map(reversed_time) if kind == "computed time" else stream


@pytest.mark.sampled
@seeds(2, 60)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_no_row_of_a_backlog_is_late(kind, seed, request, tmp_path, monkeypatch):
    random = Random(f"{kind} {seed}")
    monkeypatch.setattr(backlog, "HELD_BYTES_MAX", (0, 1 << 30)[seed % 2])
    disorder = random.choice([0, 8, 100])
    seconds = sorted(range(48), key=lambda second: second + random.uniform(0, disorder))
    files = random.sample([seconds[start : start + 6] for start in range(0, 48, 6)], 8)
    stream = stream_of(kind, files, request).event_time("ts", idle_timeout=random.choice([None, 1]))
    workers = Workers(stream, tmp_path, random.randint(1, 3))
    for step in random.choices(["read", "wait", "restart"], [20, 5, 1], k=60):
        worker = random.randrange(len(workers.readers))
        if step == "restart":
            workers.restart(random.randint(1, 3))
        elif step == "wait":
            workers.take(worker, elapsed_s=5)
        else:
            workers.read(worker)
    workers.restart(1)
    workers.drain(0)
    assert sorted(workers.ids) == list(range(48))
    assert workers.watermark == (0 if kind == "computed time" else 47 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_the_watermark_follows_a_large_backlog_closely(kind, request, tmp_path, monkeypatch):
    monkeypatch.setattr(backlog, "HELD_BYTES_MAX", 0)
    files = [list(range(start, start + 8)) for start in (24, 8, 32, 16, 0)]
    workers = Workers(stream_of(kind, files, request).event_time("ts"), tmp_path, 1)
    workers.drain(0)
    assert len(workers.ids) == 40
    assert workers.ahead_s <= (7 if kind == "computed time" else 1)


def test_an_idle_worker_lists_the_folder_before_it_follows_the_others(tmp_path):
    (folder := tmp_path / "in").mkdir()
    names = {int(lane_of(f"{number}.parquet")) % 2: f"{number}.parquet" for number in range(20)}
    workers = Workers(flow.read(flow.folder(folder)).event_time("ts", idle_timeout=1), tmp_path, 2)
    workers.drain(1)
    pq.write_table(rows_at([9]), folder / names[0])
    pq.write_table(rows_at([1]), folder / names[1])
    workers.drain(0)
    for _ in range(3):
        workers.take(1, elapsed_s=5)
    for _ in range(4):
        workers.drain(1)
        workers.take(1, elapsed_s=5)
    assert (workers.ids, workers.watermark) == ([9, 1], 9 * SECOND)
