"""Invariant: no row of ``flow.files`` is behind the watermark, which still follows sorted files."""

from random import Random

import pyarrow as pa
import pyarrow.csv as pacsv
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.flow.connectors import file_planning, file_share
from laminar.flow.connectors.source_context import READING, SourceContext
from laminar.flow.control.preparation import prepared
from laminar.flow.operators.times import END_OF_TIME, times_of
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.source_reader import SourceReader, initial_reports
from laminar.storage.opening import open_store

SECOND = 10**6
WRITERS = {
    "parquet": lambda rows, path: pq.write_table(rows, f"{path}.parquet", row_group_size=5),
    "csv": lambda rows, path: pacsv.write_csv(rows, f"{path}.csv"),
    "no statistics": lambda rows, path: pq.write_table(
        rows, f"{path}.parquet", row_group_size=5, write_statistics=False
    ),
}


def watermarks_at_rows(stream, folder, rng):
    """Each row's time, and the job's watermark when it is read. Rescales at random."""
    job = stream.key_by("k").session(1).aggregate(n="count").write(flow.parquet(folder / "out"))
    store = open_store(str(folder / "state"))
    plan = prepared(job, store, "job", resuming=False)
    (stage,), positions, items = plan.sources, {}, None
    while items != {}:
        workers, saved = rng.randint(1, 3), SavedPositions(plan, dict(positions))
        reports = initial_reports(plan, workers)
        readers = [SourceReader(plan, stage, saved, reports, n, workers) for n in range(workers)]
        items = {reader: stage.source.read(dict(reader.positions)) for reader in readers}
        context = SourceContext(store, "job", "0", {}, readers[0].event_times)
        for reader in readers:
            positions |= reader.start().positions
        batches = rng.choice([3, 30])
        while items and batches:
            reader, token = rng.choice(list(items)), READING.set(context)
            item = next(items[reader], None)
            READING.reset(token)
            watermark = min(each.sent["0"] for each in readers)
            if item is None:
                del items[reader]
            turn = reader.advance_to(END_OF_TIME) if item is None else reader.take(item, 10**15, 0)
            positions |= turn.positions
            batches -= bool(turn.batches)
            for _, batch in turn.batches:
                yield from ((time, watermark) for time in times_of(batch, "at").tolist())


@pytest.mark.slow
@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.parametrize("is_sorted", [False, True])
@pytest.mark.parametrize("kind", [*WRITERS, "mixed", "computed"])
def test_no_row_is_behind_the_watermark(kind, is_sorted, is_large, tmp_path, monkeypatch):
    for module in (file_planning, file_share) if is_large else ():
        monkeypatch.setattr(module, "HELD_BYTES_MAX", 0)
    rng, seconds = Random(f"{kind}{is_sorted}"), list(range(400))
    if not is_sorted:
        seconds.sort(key=lambda second: second + rng.choice([0, 0, 0, 150]))
    (tmp_path / "in").mkdir()
    for number in range(20):
        times = pa.array(seconds[20 * number :][:20], pa.timestamp("s"))
        rows = pa.table({"k": [1] * 20, "at": times, "other": times[::-1]})
        if kind == "computed":  # the statistics of the column must not count
            rows = pa.table({"k": [1] * 20, "other": times, "at": pa.array([999] * 20, times.type)})
        writer = rng.choice(["parquet", "no statistics"]) if kind == "mixed" else kind
        WRITERS.get(writer, WRITERS["parquet"])(rows, tmp_path / f"in/{number:02}")
    stream = flow.read(flow.files(tmp_path / "in"))
    if kind == "computed":
        stream = stream.map(lambda batch: batch.rename_columns(["k", "at", "other"]))
    seen = list(watermarks_at_rows(stream.event_time("at"), tmp_path, rng))
    assert sorted(time // SECOND for time, _ in seen) == list(range(400))
    assert all(time >= watermark for time, watermark in seen)
    if is_large and is_sorted:
        assert max(watermark for _, watermark in seen) > 100 * SECOND
