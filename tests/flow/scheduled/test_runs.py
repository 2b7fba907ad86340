"""What one run with ``available_now`` reads, emits and keeps."""

import time
from itertools import count, repeat
from pathlib import Path
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake

from laminar import NodeConfig, flow
from laminar.errors import ConfigError, InputError, JobTakenError
from laminar.flow.control import job_run
from tests.flow.interrupting import output, run_first_half
from tests.iceberg_catalog import catalog
from tests.inputs import tables

__all__ = ["catalog"]

pytestmark = pytest.mark.slow

_numbers = count()


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()


def events(*seconds):
    times = pa.array([second * 10**6 for second in seconds], pa.timestamp("us"))
    return pa.table({"k": [0] * len(seconds), "id": seconds, "ts": times})


def add(*seconds):
    pq.write_table(events(*seconds), f"in/{next(_numbers)}.parquet")


def run(job, workers=1, **options):
    return flow.run(job, workers=workers, available_now=True, **options)


def counted(source, **options):
    stream = flow.read(source).event_time("ts", **options)
    return stream.key_by("k").window(10).aggregate(n="count").write(flow.parquet("out"))


def emitted(column):
    return sorted(row[column] for row in output(Path("out")).to_pylist())


def snapshot():
    return {path: path.stat().st_mtime_ns for path in Path().rglob("*") if path.is_file()}


def test_windows_close_by_the_latest_row_of_any_worker_and_the_last_stays_open(tmp_path):
    job = counted(flow.folder("in"))
    add(1, 11)
    assert run(job, workers=3).rows_read == 2
    assert emitted("n") == [1]
    add(21)
    add(12)
    assert run(job, workers=2).rows_late == 0
    assert emitted("n") == [1, 2]
    add(22, 23, 31)
    run_first_half(job, 3, tmp_path, workers=1)  # without an end
    assert emitted("n") == [1, 2, 3]


@pytest.mark.parametrize("kind", ["folder", *tables.KINDS])
def test_input_that_arrives_during_a_run_is_left_to_the_next(kind, request):
    table = kind != "folder" and tables.create(kind, request, events(0).schema)
    append = (lambda second: table.append(events(second).to_pylist())) if table else add
    job, later = (
        flow.read(flow.folder(table.name if table else "in")).write(flow.parquet("out")),
        [2],
    )
    append(1)
    run(job, on_progress=lambda _: later and append(later.pop()))
    assert emitted("id") == [1]
    run(job)
    assert emitted("id") == [1, 2]
    assert run(job).workers == 0


def test_a_run_with_nothing_new_starts_no_worker_and_writes_nothing():
    stream = flow.read(flow.folder("in"))
    totals = stream.key_by("k").aggregate(n="count")
    job = flow.combine(
        stream.write(flow.parquet("out", file_age_s=3600)), totals.write(flow.delta("t"))
    )
    add(1)
    Path("in/empty.csv").touch()
    first, before = run(job), snapshot()
    assert emitted("id") == [1]
    again = run(job)
    assert (again.rows_read, again.workers, again.checkpoint) == (0, 0, first.checkpoint)
    assert snapshot() == before
    published = {path for path in before if path.suffix in (".parquet", ".json")}
    for path in Path("in").iterdir():
        path.touch()
    assert run(job).rows_read == 0
    assert {path for path in snapshot() if path.suffix in (".parquet", ".json")} == published
    assert run(job).workers == 0


def test_a_file_that_a_run_finds_gone_is_remembered():
    job = flow.read(flow.folder("in")).write(flow.parquet("out"))
    for second in range(150):  # enough for segments
        add(second)
    run(job)
    Path("in").rename("archive")
    Path("in").mkdir()
    run(job)
    assert run(job).workers == 0
    Path("archive").rename("in/done")
    assert run(job, workers=2).rows_read == 0


def test_a_run_whose_listing_is_older_than_the_last_checkpoint_gives_way(monkeypatch):
    def overtaken(*arguments, **options):
        plan = prepared(*arguments, **options)
        monkeypatch.setattr(job_run, "prepared", prepared)
        add(2)
        run(job)
        return plan

    job, prepared = flow.read(flow.folder("in")).write(flow.parquet("out")), job_run.prepared
    add(1)
    monkeypatch.setattr(job_run, "prepared", overtaken)
    with pytest.raises(JobTakenError, match="made progress since this one started"):
        run(job)
    assert run(job).workers == 0
    assert emitted("id") == [1, 2]


def test_a_sink_can_be_removed_after_a_run():
    stream = flow.read(flow.folder("in"))
    kept, other = (stream.write(flow.parquet(name), name=name) for name in ("out", "other"))
    add(1)
    run(flow.combine(kept, other))
    assert run(kept).workers == 1
    add(2)
    run(kept)
    assert emitted("id") == [1, 2]


def test_the_store_does_not_grow_with_the_number_of_runs():
    job, sizes = counted(flow.folder("in")), []
    for turn in range(8):
        add(10 * turn)
        run(job, checkpoint_every_s=3600)
        sizes.append(sum(path.parts[0] == "state" for path in snapshot()))
    assert max(sizes[4:]) <= max(sizes[:4])


def test_a_split_that_has_been_idle_across_runs_stops_holding_the_watermark():
    def job(idle_timeout, *batches):
        source = flow.batches(lambda start, split: [batches, ()][split][start:], splits=2)
        return counted(source, idle_timeout=idle_timeout)

    run(job(3600, events(1, 11)), workers=2)
    run(job(3600, events(1, 11)), workers=2)
    assert emitted("n") == []
    with pytest.MonkeyPatch.context() as patch:
        in_two_hours = SimpleNamespace(time_ns=lambda: time.time_ns() + 7200 * 10**9)
        patch.setattr("laminar.flow.control.preparation.time", in_two_hours)
        run(job(3600, events(1, 11)), workers=2)
    assert emitted("n") == [1]


def test_rows_wait_for_a_quiet_split_across_runs():
    def job(*splits):
        source = flow.batches(lambda start, split: splits[split][start:], splits=2)
        stream = flow.read(source, name="in").event_time("ts")
        return stream.key_by("id").deduplicate().write(flow.parquet("out"))

    run(job([events(5, 6)], []), workers=2, on_event=(said := []).append)
    assert emitted("id") == []
    assert "held back by split '1' of source 0 (batches): no rows in this run" in "".join(said)
    run(job([events(5, 6)], [events(1, 5)]))
    assert emitted("id") == [1, 5]


class Polling:
    """A user's source that never ends."""

    kind, ordered = "polling", False

    def __init__(self, available):
        self.available = available

    def planned(self):
        return self, None

    def splits(self):
        return ["0"]

    def read(self, positions):
        for number in range(positions["0"] or 0, self.available):
            yield "0", number + 1, events(number).to_batches()[0]
        yield from repeat(None)


def test_a_custom_source_is_read_until_it_has_nothing():
    for available in (2, 5):
        run(flow.read(Polling(available)).write(flow.parquet("out")))
        assert emitted("id") == list(range(available))


def test_fixed_files_do_not_hold_back_a_source_that_grows():
    pq.write_table(events(0), "history.parquet")
    write_deltalake("t", events(5, 15))
    sources = flow.files("history.parquet"), flow.folder("t")
    history, live = (flow.read(source).event_time("ts") for source in sources)
    job = history.union(live).key_by("k").window(10).aggregate(n="count").write(flow.parquet("out"))
    run(job, workers=2)
    assert emitted("n") == [2]
    write_deltalake("t", events(16, 17, 25), mode="append")
    run(job, workers=2)
    assert emitted("n") == [2, 3]


def test_a_new_file_for_a_finished_job_names_the_option():
    job = flow.read(flow.files("in")).write(flow.parquet("out"))
    add(1)
    flow.run(job, workers=1)
    add(2)
    with pytest.raises(InputError, match=r"is new\..*flow\.folder and available_now=True"):
        flow.run(job, workers=1)


def test_standby_nodes_are_refused():
    with pytest.raises(ConfigError, match="`node` cannot be combined with `available_now`"):
        run(counted(flow.folder("in")), node=NodeConfig("a"))
