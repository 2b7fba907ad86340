"""``laminar top``, and the dashboard of real runs that it shows."""

import json
import os
import pty
import re
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from dataclasses import replace

import anyio
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.admin.overview import Recorder
from laminar.batch.report.activity import run_activity
from laminar.cli.commands.top import STEPS_MAX, render, steps
from tests.admin.clients import open_events
from tests.admin.fake_run import Run, served
from tests.batch.report.test_activity import CALL, NOW, SPEC
from tests.terminal import visible_lines
from tests.wiring import limited

ROWS = 2_000_000


@pytest.fixture
def anyio_backend():
    return "asyncio"


def command(*arguments):
    return [sys.executable, "-m", "laminar.cli", *map(str, arguments)]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Takes a second or more to shuffle, and half of its rows have one key."""
    path = tmp_path_factory.mktemp("source") / "in.parquet"
    keys = np.arange(ROWS) * (np.arange(ROWS) % 2)
    pq.write_table(pa.table({"key": keys, "x": np.arange(ROWS)}), path, row_group_size=50_000)
    return path


@contextmanager
def running(*arguments):
    """Start a run with a dashboard; yields the process and the dashboard's URL."""
    line = command("shuffle", *arguments, "--dashboard", "--quiet")
    with subprocess.Popen(line, stderr=subprocess.PIPE, text=True) as process:
        announcement = process.stderr.readline()
        yield (
            process,
            re.fullmatch(r"dashboard: (http://127\.0\.0\.1:\d+/\?token=\w+)\n", announcement)[1],
        )


@pytest.mark.slow
@limited
async def test_without_a_terminal_top_prints_one_snapshot():
    async with served(Run()) as (_, server):
        done = await anyio.run_process(command("top", "--json", "--admin", server.local_addr))
        assert json.loads(done.stdout)["headline"]["title"] == Run.EVIL
        done = await anyio.run_process(command("top", "--admin", server.url))
        assert done.stdout.decode().startswith(f"{Run.EVIL}  shuffling  ")


@limited
async def test_on_a_terminal_top_redraws_until_the_run_ends(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    ours, theirs = pty.openpty()
    run = Run()
    async with served(run) as (dashboard, server):
        line = command("top", "--admin", server.local_addr)
        async with await anyio.open_process(line, stdout=theirs) as top:
            os.close(theirs)
            shown = b""
            while b"shuffling" not in shown:
                shown += await anyio.to_thread.run_sync(os.read, ours, 1 << 16)
            run.ended = True
            await dashboard.end()
            with suppress(OSError):  # the other end is closed
                while data := await anyio.to_thread.run_sync(os.read, ours, 1 << 16):
                    shown += data
            assert await top.wait() == 0
    os.close(ours)
    screen = "\n".join(visible_lines(shown.decode()))
    assert "shuffling" not in screen  # redrawn in the same place
    assert screen.startswith(f"{Run.EVIL}  finished")


def last_event(url):
    """The dashboard's final event."""
    with open_events(url) as response:
        *_, last = (line for line in response if line.startswith(b"data: "))
    return json.loads(last.removeprefix(b"data: "))


@pytest.mark.slow
@pytest.mark.parametrize(
    "option", [("--split-hot-keys",), pytest.param((), marks=pytest.mark.nightly)]
)
def test_the_final_event_has_the_complete_results(source, tmp_path, option):
    arguments = (source, "--by", "key", "--out", tmp_path / "out", "--workers", 2)
    with running(*arguments, *option) as (process, url):
        last = last_event(url)
        assert process.wait(60) == 0
    assert last["headline"].items() >= {"state": "finished", "read": 1, "written": 1}.items()
    assert last["partitions"]["rows"] == ROWS
    assert last["partitions"]["largest_rows"] >= ROWS / 2
    assert "of all rows" in last["findings"][-1]
    assert [worker["state"] for worker in last["workers"]] == ["done", "done"]


@pytest.mark.slow
def test_the_dashboard_shows_why_a_run_failed(source, tmp_path):
    (tmp_path / "bad.parquet").write_text("hello")
    with running(tmp_path / "bad.parquet", "--by", "key", "--out", tmp_path / "out") as (run, url):
        state = last_event(url)["headline"]["state"]
        assert run.wait(60) == 1
    assert state.startswith("failed: ")
    assert "bad.parquet" in state


@pytest.mark.slow
def test_a_dashboard_address_in_use_is_a_usage_error(source, tmp_path):
    arguments = ("shuffle", source, "--by", "key", "--out", tmp_path / "out")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        line = command(*arguments, "--dashboard-listen", f"127.0.0.1:{taken.getsockname()[1]}")
        done = subprocess.run(line, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "--dashboard-listen" in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.slow
def test_a_run_without_a_dashboard_loads_no_server_and_no_engine(source, tmp_path):
    code = (
        "import sys\nfrom laminar.cli.main import main\n"
        f"main(['shuffle', {str(source)!r}, '--by', 'key', '--out', {str(tmp_path / 'out')!r}, "
        "'--quiet', '--workers', '1'])\n"
        "print(*{name.partition('.')[0] for name in sys.modules})"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "anyio" in done.stdout.split()
    # Arrow is loaded, once, for the workers that the command forks.
    assert not {"aiohttp", "duckdb", "pandas", "polars"} & set(done.stdout.split())


def overview():
    recorder = Recorder()
    recorder.add(run_activity(SPEC, replace(NOW, seconds=8.0, workers=(None, None, None)), CALL))
    return recorder.add(run_activity(SPEC, NOW, CALL))


def test_the_terminal_view_has_the_content_of_the_dashboard():
    text = " ".join(" ".join(render(overview())).split())
    for part in (
        "shuffle by id shuffling 10.0 s a, b → out",
        "60% ██████████████░░░░░░░░░░ read about 15.0 s left",
        "20% █████░░░░░░░░░░░░░░░░░░░ written",
        "! x !",
        "rows read 600 300 rows/s",
        "4 partitions of 4 rows on average, the largest is 1 with 8 ▅█▁▄",
        "worker 1 unresponsive for 6 s",
        "worker 0 waits for worker 1 100% of the time",
    ):
        assert part in text


def test_control_characters_in_a_title_are_escaped():
    found = overview()
    found = replace(found, headline=replace(found.headline, title="\x1b[2J"))
    assert "\x1b" not in "".join(render(found))


def test_a_sparkline_has_a_bounded_width_and_keeps_peaks():
    assert steps([]) == ""
    assert steps([0, 0]) == "▁▁"
    assert steps([0, 4, 8]) == "▁▅█"
    many = steps([0] * 500 + [1] + [0] * 499)
    assert len(many) <= STEPS_MAX
    assert many.count("█") == 1
