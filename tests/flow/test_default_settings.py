"""Invariant: with default settings, a job gives the right rows, or fails and names the remedy."""

import re
import sqlite3
from contextlib import closing

import pyarrow as pa
import pyarrow.csv as pacsv
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import ConfigError, InputError, JobError
from tests.flow.default_jobs import ORDERED_STEPS, ROWS, DefaultJob, cut, table_of
from tests.flow.interrupting import output
from tests.seeds import seeds

REMEDY = r"lateness=\d+|any_order\(\)|fill .*before event_time"


def build(case, source, folder, lateness=0):
    """None if the job is refused, which it must be exactly if no order reaches its last step."""
    sink = flow.parquet(folder / "out")
    if case.step == "upsert":
        sink = flow.database(folder / "out.db", "t", key="k", deleted="gone")
    if case.has_order:
        return case.results(flow.read(source), lateness).write(sink)
    with pytest.raises(ConfigError, match=r"depends on the order .*event_time\(\).*any_order\(\)"):
        case.results(flow.read(source)).write(sink)
    return None


def applied(case, changes):
    """The table of a target, which keeps nothing of a deleted key."""
    stored = {}
    for row in changes.to_pylist():
        if not case.is_timed or row["k"] not in stored or row["at"] >= stored[row["k"]]["at"]:
            stored[row["k"]] = row
            if row["gone"]:
                del stored[row["k"]]
    return sorted((key, row["n"]) for key, row in stored.items())


def run_in_process(case, job, splits, split_of):
    """Sends the splits at different speeds, with restarts on other numbers of workers."""
    rng = case.rng
    test = flow.JobTester(job, workers=rng.randint(1, 3), splits=splits)
    queues = [[row for row in case.rows if split_of[row["n"]] == n] for n in range(splits)]
    while pending := [split for split in range(splits) if queues[split]]:
        split, size = rng.choice(pending), rng.choice([1, 4, 20])
        test.send(table_of(queues[split][:size]), split=split)
        del queues[split][:size]
        if rng.random() < 0.2:
            test.restart(rng.randint(1, 3))
    test.finish()
    return applied(case, test.output()) if case.step == "upsert" else case.summary(test.output())


@pytest.mark.slow
@seeds(108, 3000)
def test_splits_at_any_speed_give_the_right_rows_or_an_error(seed, tmp_path):
    case = DefaultJob(seed)
    splits, is_keyed = case.rng.randint(1, 3), case.rng.random() < 0.6
    split_of = [row["k"] % splits if is_keyed else case.rng.randrange(splits) for row in case.rows]
    lateness = 0
    while job := build(case, flow.batches(iter), tmp_path, lateness):
        try:
            found = run_in_process(case, job, splits, split_of)
        except InputError as error:
            message = str(error)
        else:
            assert found == case.expected(), str(case)
            return
        assert re.search(REMEDY, message)
        if not (needed := re.search(r"lateness=(\d+)", message)):
            is_spread = not (case.is_timed or is_keyed or splits == 1)
            assert is_spread or case.expected() is None, message
            return
        assert case.flaw == "late"
        assert lateness < int(needed[1]) <= 200
        lateness = int(needed[1])


def stored(case, folder):
    if case.step != "upsert":
        return case.summary(output(folder / "out"))
    with closing(sqlite3.connect(folder / "out.db")) as database:
        return database.execute("SELECT k, n FROM t ORDER BY k").fetchall()


def run(case, job, folder, **options):
    workers = case.rng.randint(1, 3)
    flow.run(job, workers=workers, store=folder / "state", checkpoint_every_s=0.02, **options)


@pytest.mark.slow
@pytest.mark.sampled
@seeds(18, 180)
def test_finite_files_in_any_order_give_the_right_rows_also_when_rerun(seed, tmp_path):
    case = DefaultJob(seed, flaws=("late", "future"))
    (tmp_path / "in").mkdir()
    for number, rows in enumerate(cut(case.rng, case.rows, 4)):
        pq.write_table(table_of(rows), tmp_path / f"in/{number}.parquet", row_group_size=5)
    if job := build(case, flow.files(tmp_path / "in"), tmp_path):
        for _ in range(2):
            run(case, job, tmp_path)
            assert stored(case, tmp_path) == case.expected(), str(case)


def deliver(case, rows, folder):
    """Append ``rows`` to the latest CSV file, or begin another one."""
    count = len(list(folder.iterdir()))
    is_new = not count or case.rng.random() < 0.5
    with (folder / f"{count - (not is_new)}.csv").open("ab") as file:
        pacsv.write_csv(table_of(rows), file, pacsv.WriteOptions(include_header=is_new))


@pytest.mark.slow
@pytest.mark.sampled
@seeds(18, 180)
def test_runs_over_a_growing_folder_give_the_right_rows_or_an_error(seed, tmp_path):
    case = DefaultJob(seed, flaws=())
    closing_row = {"k": 9, "at": 1000, "n": ROWS, "gone": True}
    (tmp_path / "in").mkdir()
    if not (job := build(case, flow.folder(tmp_path / "in"), tmp_path)):
        return
    deliveries = [*cut(case.rng, case.rows, 3), [closing_row]]
    case.rows.append(closing_row)
    for rows in deliveries:
        deliver(case, rows, tmp_path / "in")
        try:
            run(case, job, tmp_path, available_now=True)
        except JobError as error:
            message = str(error)
            break
    else:
        is_open = case.step in ("tumbling", "hopping", "session")
        assert stored(case, tmp_path) == [r for r in case.expected() if not is_open or r[0] != 9]
        return
    assert (case.flaw, case.is_timed) == ("late", True)
    assert "would have sufficed" in message
    assert case.step not in ORDERED_STEPS[2:] or case.route == "another key"


@pytest.mark.slow
def test_a_job_continues_from_its_store_once_late_rows_have_a_place(tmp_path):
    def counts(late=None, lateness=0):
        rows = flow.read(flow.folder(tmp_path / "in")).event_time("at", lateness=lateness)
        windows = rows.key_by("k").window(10, late=late).aggregate(n="count")
        job = windows.write(flow.parquet(tmp_path / "out"))
        flow.run(job, workers=1, store=tmp_path / "state", available_now=True)

    def add(name, *seconds):
        times = pa.array(seconds, pa.timestamp("s"))
        pq.write_table(pa.table({"k": [1] * len(times), "at": times}), tmp_path / "in" / name)

    (tmp_path / "in").mkdir()
    add("1.parquet", 1, 12)
    counts()
    add("2.parquet", 9, 13, 25)
    for lateness in (0, 3):
        with pytest.raises(JobError, match=r"late row .*lateness=\d.* late=flow.parquet"):
            counts(lateness=lateness)
    counts(flow.parquet(tmp_path / "late"), lateness=3)
    assert sorted(output(tmp_path / "out")["n"].to_pylist()) == [1, 2]
    assert [time.second for time in output(tmp_path / "late")["at"].to_pylist()] == [9]
