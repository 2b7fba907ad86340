"""Whole jobs of several stages, with real workers."""

import logging
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import urlopen

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from tests.admin.clients import open_as_owner, open_events, token_in
from tests.wiring import free_addr

ROWS, GROUP_ROWS = 12_000, 100
PAIRS = """
select a.user, time_bucket(interval 10 second, a.at), count(*)
from '{0}/views.parquet' a join '{0}/clicks.parquet' b
on a.user = b.user and abs(epoch_ms(a.at) - epoch_ms(b.at)) <= 2000 group by all
"""


def events(path, rng, disorder_ms):
    """A stream of a row every 10 ms, which is read slowly until there is a file ``hurry``."""
    at = 1_700_000_000_000 + 10 * np.arange(ROWS) - rng.integers(0, disorder_ms, ROWS)
    rows = {"user": rng.integers(0, 200, ROWS), "at": pa.array(at, pa.timestamp("ms"))}
    pq.write_table(pa.table(rows), path, row_group_size=GROUP_ROWS)

    def slowly(start, split):
        for batch in pa.table(rows).to_batches(GROUP_ROWS)[split::2][start:]:
            time.sleep(0 if path.with_name("hurry").exists() else 0.3)
            yield batch

    return flow.read(flow.batches(slowly, splits=2)).event_time("at", lateness=3)


def run_with_a_kill(job, folder):
    """One of two workers is killed when some windows are written, and others are open."""

    def kill(progress):
        if any(folder.glob("out/*.parquet")) and not (folder / "hurry").exists():
            os.kill(progress.pids[0], signal.SIGKILL)
            (folder / "hurry").touch()

    done = flow.run(
        job, workers=2, store=folder / "state", checkpoint_every_s=0.2, on_progress=kill
    )
    assert done.restarts == 1


def rows(query):
    return sorted(duckdb.sql(query).fetchall())


@pytest.mark.slow
def test_windows_over_a_join_match_duckdb_after_a_worker_is_killed(tmp_path):
    rng = np.random.default_rng(1)
    views, clicks = (events(tmp_path / f"{of}.parquet", rng, 3000) for of in ("views", "clicks"))
    pairs = views.key_by("user").join(clicks.key_by("user"), within=2)
    counts = pairs.key_by("user").window(10).aggregate(pairs="count")
    run_with_a_kill(counts.write(flow.parquet(tmp_path / "out")), tmp_path)
    assert rows(f"from '{tmp_path}/out/*.parquet'") == rows(PAIRS.format(tmp_path))


@pytest.mark.slow
def test_each_row_is_in_its_window_or_late_though_a_worker_is_killed(tmp_path):
    views = events(tmp_path / "views.parquet", np.random.default_rng(2), 30_000)
    windows = views.key_by("user").window(10, late=flow.parquet(tmp_path / "late"))
    run_with_a_kill(windows.aggregate(n="count").write(flow.parquet(tmp_path / "out")), tmp_path)
    in_time = f"from '{tmp_path}/views.parquet' except all from '{tmp_path}/late/*.parquet'"
    counted = f'select user, time_bucket(interval 10 second, "at"), count(*) from ({in_time})'
    found = rows(f"from '{tmp_path}/out/*.parquet'")
    assert found == rows(f"{counted} group by all")
    assert sum(n for *_, n in found) + len(rows(f"from '{tmp_path}/late/*.parquet'")) == ROWS


@pytest.mark.nightly
def test_a_shared_source_feeds_windows_past_an_idle_worker(tmp_path):
    class Done(Exception):
        pass

    def stop(progress):
        if all(any(tmp_path.glob(f"{name}/*.parquet")) for name in ("raw", "out", "clock")):
            raise Done

    (tmp_path / "in").mkdir()
    table = pa.table({"user": [1, 1, 1], "at": pa.array([0, 1, 20_000], pa.timestamp("ms"))})
    pq.write_table(table, tmp_path / "in/only.parquet")
    raw = flow.read(flow.folder(tmp_path / "in"))
    timed = {"out": raw.event_time("at", idle_timeout=0.5), "clock": raw.processing_time()}
    jobs = [
        stream.key_by("user").window(1).aggregate(n="count").write(flow.parquet(tmp_path / name))
        for name, stream in timed.items()
    ]
    job = flow.combine(raw.write(flow.parquet(tmp_path / "raw")), *jobs)
    with pytest.raises(Done):
        flow.run(job, workers=2, store=tmp_path / "state", checkpoint_every_s=0.2, on_progress=stop)
    assert rows(f"select count(*) from '{tmp_path}/raw/*.parquet'") == [(3,)]
    assert rows(f"select n from '{tmp_path}/out/*.parquet'") == [(2,)]
    assert rows(f"select n from '{tmp_path}/clock/*.parquet'") == [(3,)]


@pytest.mark.slow
def test_metrics_have_the_lag_and_the_checkpoints_of_a_running_job(tmp_path):
    views = events(tmp_path / "views.parquet", np.random.default_rng(3), 1)
    job = views.key_by("user").aggregate(n="count").write(flow.parquet(tmp_path / "out"))
    admin, scrapes = free_addr(), []

    def scrape():
        with urlopen(f"http://{admin}/metrics") as response:
            lines = response.read().decode().splitlines()
        (tmp_path / "hurry").touch()
        return {line.partition("{")[0]: line.split()[-1] for line in lines}

    def start_scrape(progress):
        if progress.checkpoint_bytes and progress.lag_s and not scrapes:
            scrapes.append(thread.submit(scrape))

    with ThreadPoolExecutor(1) as thread:
        flow.run(job, workers=1, store=tmp_path / "state", admin=admin, on_progress=start_scrape)
    for name in ("lag_seconds", "checkpoint_duration_seconds", "checkpoint_bytes"):
        assert float(scrapes[0].result()[f"laminar_job_{name}"]) > 0


@pytest.mark.slow
def test_the_dashboard_of_a_job_needs_its_link_and_metrics_show_no_data(tmp_path, capsys, caplog):
    views = events(tmp_path / "views.parquet", np.random.default_rng(3), 1)
    job = views.key_by("user").aggregate(n="count").write(flow.parquet(tmp_path / "out"))
    admin, visits, reported = free_addr(), [], []

    def visit():
        try:
            link = re.search(r"dashboard: (\S+)", capsys.readouterr().err)[1]
            with open_events(link) as overviews, open_as_owner(admin, "/statistics"):
                assert overviews.readline().startswith(b"data: ")
            with pytest.raises(HTTPError, match="401") as refused:
                urlopen(f"http://{admin}/events")
            with refused.value, urlopen(f"http://{admin}/metrics") as response:
                return token_in(link), re.findall(r'="(.*?)"', response.read().decode())
        finally:
            (tmp_path / "hurry").touch()

    def start_visit(progress):
        if progress.checkpoint_bytes and not visits:
            visits.append(thread.submit(visit))

    caplog.set_level(logging.INFO)
    callbacks = {"on_progress": start_visit, "on_event": reported.append}
    with ThreadPoolExecutor(1) as thread:
        flow.run(job, workers=1, store=tmp_path / "state", admin=admin, **callbacks)
    token, labels = visits[0].result()
    assert token not in " ".join([*reported, caplog.text])
    assert not re.search(f"user|views|{tmp_path.name}", " ".join(labels))


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_a_function_that_computes_for_a_minute_loses_no_peer(tmp_path):
    def compute(batch):
        until = time.monotonic() + 60
        while time.monotonic() < until:
            sum(range(100_000))
        return batch

    source = flow.batches(lambda start: [pa.record_batch({"n": range(100)})][start:])
    job = flow.read(source).map(compute).key_by("n").aggregate(rows="count")
    done = flow.run(job.write(flow.parquet(tmp_path / "out")), workers=2, store=tmp_path / "state")
    assert (done.rows_written, done.epochs) == (100, 1)
