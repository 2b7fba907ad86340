"""The dashboards of real streaming jobs. A sleep in a job stands for slow work."""

import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from laminar.admin.page import saved_page
from laminar.errors import JobError, StreamBrokenError
from laminar.node.config import NodeConfig
from tests import browser
from tests.admin.clients import open_as_owner
from tests.admin.fake_run import Run
from tests.flow.control.test_job_overview import busy_overview
from tests.wiring import free_addr, limited

pytestmark = pytest.mark.slow


class SeenError(Exception):
    pass


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def page_where(condition, job, *, served_by_node=False, on_progress=lambda _: None):
    """Run ``job`` until its dashboard shows a page for which ``condition`` holds."""
    addr, watches = free_addr(), []
    options = {"admin": addr}
    if served_by_node:
        options = {"node": NodeConfig("a", admin=addr, voters=("a",), replica_folder="replica")}

    def watch():
        with open_as_owner(addr, "/events") as lines:
            pages = (json.loads(line[5:]) for line in lines if line.startswith(b"data:"))
            return next(filter(condition, pages))

    def follow(progress):
        on_progress(progress)
        if not watches:
            watches.append(thread.submit(watch))
        elif watches[0].done():
            raise SeenError

    with ThreadPoolExecutor(1) as thread, pytest.raises((SeenError, JobError)):
        flow.run(job, workers=2, name="orders", on_progress=follow, on_event=str, **options)
    return watches[0].result()


def saying(*parts):
    return lambda page: all(part in page["limit"] for part in parts)


def endless(rows=1000, keys=64, pause_s=0.05, name=None, ahead_s=0):
    def made(start):
        for _ in itertools.count(start):
            time.sleep(pause_s)
            now = pa.array(np.full(rows, int((time.time() + ahead_s) * 1e6)), pa.timestamp("us"))
            yield pa.record_batch({"k": np.arange(rows) % keys, "at": now})

    return flow.read(flow.batches(made), name=name)


def hang(*_):
    threading.Event().wait()


def test_a_slow_step_is_named_and_blocks_its_source():
    rows = endless(rows=500_000, pause_s=0).key_by("k").fold(hang, {"x": pa.int64()})

    def is_blocked(page):
        return (page["steps"][0]["blocked"] or 0) > 0.5 and saying("by step 2 (fold by k)")(page)

    page = page_where(is_blocked, rows.write(flow.parquet("out")))
    assert page["headline"]["title"] == "orders"
    source, fold, sink = page["steps"]
    assert source["rows_in"] > fold["rows_in"] > sink["rows_in"] == 0
    assert {step["watermark"] for step in page["steps"]} == {None}  # it has no event time
    assert {series["total"]["unit"] for series in page["series"]} == {"rows"}


def test_a_slow_function_is_named_on_the_dashboard_of_the_leading_node():
    job = endless().map(lambda batch: batch).filter(hang).write(flow.parquet("out"))
    page = page_where(saying("the function hang in step 1"), job, served_by_node=True)
    assert page["headline"]["title"] == "orders"


def test_the_slow_one_of_two_sinks_is_named():
    rows = endless()
    job = flow.combine(
        rows.write(flow.parquet("out")), rows.write(flow.for_each_batch(hang), name="mail")
    )
    page_where(saying("Limited by step 3 (mail)"), job)


def test_a_hot_key_is_named():
    def slow(state, batch):
        time.sleep(0.3)

    job = endless(keys=1).key_by("k").fold(slow, {"x": pa.int64()}).write(flow.parquet("out"))
    page_where(saying("Limited by step 2", "100% of the step's rows", "hot key"), job)


def test_the_slow_and_the_idle_source_of_a_join_are_named():
    idle = flow.read(flow.batches(lambda start: (hang() for _ in itertools.count(start))))
    left, right = (rows.event_time("at").key_by("k") for rows in (idle, endless(name="clicks")))
    job = left.join(right, within=1).write(flow.parquet("out"))
    page = page_where(saying("the input of step 2 (clicks)", "no rows arrive at step 1"), job)
    assert [step["lag_s"] is not None for step in page["steps"]] == [False, True, False, False]


def test_a_source_that_is_ahead_in_event_time_is_blocked():
    fast, slow = endless(300_000, keys=300_000, pause_s=0, ahead_s=100), endless(rows=1)
    left, right = (rows.event_time("at").key_by("k") for rows in (fast, slow))

    def is_paused(page):
        source, _, join, _ = page["steps"]
        return source["rows_per_s"] == 0 and source["blocked"] > 0.5 and join["watermark"]

    page_where(is_paused, left.join(right, within=1).write(flow.parquet("out")))


def test_counts_and_checkpoints_continue_after_a_lost_worker():
    counts = endless().event_time("at", idle_timeout=1).key_by("k").window(1).aggregate(n="count")
    killed, rows_read = [], []

    def kill_one(progress):
        if progress.rows_written and progress.checkpoint and not killed:
            killed.append(progress.checkpoint)
            os.kill(progress.pids[0], signal.SIGKILL)

    def has_recovered(page):
        rows_read.append(page["steps"][0]["rows_in"])
        assert rows_read[-1] == page["series"][0]["total"]["value"]
        has_lags = all(step["lag_s"] is not None for step in page["steps"])
        return page["findings"] and has_lags and page["checkpoints"][0]["id"] > killed[0] + 2

    page = page_where(has_recovered, counts.write(flow.parquet("out")), on_progress=kill_one)
    assert rows_read == sorted(rows_read)
    assert "1 worker was replaced" in page["findings"][0]


def test_the_last_page_has_the_error():
    def fail_once_watched(batch):
        if os.path.exists("watched"):
            raise ValueError("no such customer")

    def has_ended(page):
        open("watched", "w").close()
        return page["headline"]["ended"]

    page = page_where(has_ended, endless().map(fail_once_watched).write(flow.parquet("out")))
    assert page["headline"]["state"] == "failed"
    assert "no such customer" in page["error"]


def test_an_address_in_use_names_the_option():
    job = endless().write(flow.parquet("out"))
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        pytest.raises(StreamBrokenError, match="--admin"),
    ):
        flow.run(job, workers=1, admin=f"127.0.0.1:{taken.getsockname()[1]}")


def test_a_job_without_a_dashboard_imports_none_of_its_code():
    code = (
        "import sys, pyarrow as pa\nfrom laminar import flow\n"
        "source = flow.batches(lambda start: [pa.record_batch({'k': [1]})][start:])\n"
        "flow.run(flow.read(source).write(flow.parquet('out')), workers=1)\n"
        "print(*sys.modules)"
    )
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert "laminar.flow.control.supervisor" in modules
    assert not {"aiohttp", "laminar.admin.overview", "laminar.flow.control.step_load"} & {*modules}


@browser.missing
@limited
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("width", [1200, 360])
async def test_the_page_shows_the_steps_and_their_names_as_text(width, tmp_path):
    (tmp_path / "page.html").write_text(saved_page(busy_overview()), "utf-8")
    async with browser.browser() as page:
        await page.open((tmp_path / "page.html").as_uri(), width=width)
        await page.until("document.querySelector('#steps table')")
        text = " ".join((await page.evaluate("document.body.innerText")).split())
        assert f"Limited by step 1 ({Run.EVIL}): busy 90% of the time." in text
        assert "4,000 1.0 k 0 90% 10% 2023-11-14 22:13:13 7.0 s" in text
        assert "7 2.0 s ago 40 ms 3.0 MiB" in text
        assert "Backpressure" not in text
        assert await page.evaluate("document.querySelectorAll('.plan .box').length") == 7
        passages = "document.querySelectorAll('.edge:not([marker-end])').length"
        assert await page.evaluate(passages) == 1  # from the join to its sinks, past the aggregate
        assert await page.evaluate("document.querySelectorAll('img').length") == 0
        assert await page.evaluate("document.documentElement.scrollWidth") <= width
        assert page.errors == []
