import io
from dataclasses import replace

import pytest

from laminar.batch.summary import Snapshot, WorkerProgress
from laminar.cli.display import WORKER_LINES_MAX, StreamDisplay, line, render, share
from tests.terminal import Terminal, visible_lines


def progress(rows=500, state="reading"):
    return WorkerProgress(
        state, rows, rows * 10, rows * 100, rows // 2, 5 << 20, 300 << 20, 400 << 20
    )


TWO = (progress(), None)


def snapshot(workers=TWO, phase="shuffling", rows_total=1000, seconds=2.0, silent_s=None):
    count = len(workers)
    silent_s = silent_s or (0.0,) * count
    return Snapshot(
        phase, seconds, rows_total, 10_000, 3, tuple(workers), (1,) * count, tuple(silent_s)
    )


def test_the_bar_shows_rows_bytes_rate_and_workers():
    head, first, second = render(snapshot())
    for part in (" 50%", "████████████░░░░░░░░░░░░", "500 rows", "4.9 KiB", "250 rows/s", "2.0 s"):
        assert part in head
    for part in ("worker 0", "reading", "read 500", "wrote 250", "sent 5.0 MiB", "300 MiB"):
        assert part in first
    assert "worker 1  starting" in second


def test_without_a_row_count_progress_is_measured_in_bytes():
    assert share(snapshot(rows_total=None)) == 0.5
    assert share(snapshot(workers=[progress(2000)])) == 1.0
    starting = Snapshot("starting", 0.0, None, 0, 0, (None,), (1,), (0.0,))
    assert share(starting) is None
    assert "–" in render(starting)[0]


def test_many_workers_are_summarised():
    lines = render(snapshot([progress()] * 40))
    assert lines[WORKER_LINES_MAX + 1 :] == [f"  and {40 - WORKER_LINES_MAX} more workers"]


def test_plain_lines_have_no_control_characters_and_come_at_intervals():
    stream = io.StringIO()
    display = StreamDisplay(stream)
    for phase in ("starting", "shuffling", "shuffling", "shuffling", "publishing"):
        display.show(snapshot(phase=phase))
    display.close()
    lines = stream.getvalue().splitlines()
    assert [text.split()[0].strip(":") for text in lines] == ["starting", "shuffling", "publishing"]
    assert "50%" in lines[1]
    assert stream.getvalue().replace("\n", "").isprintable()


def test_a_terminal_shows_the_bar_and_erases_it(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    display = StreamDisplay(stream := Terminal())
    display.show(snapshot())
    display.close()
    assert "█" in stream.getvalue()
    assert visible_lines(stream.getvalue()) == []


@pytest.mark.parametrize("term", ["dumb", "xterm"])
def test_a_lost_worker_is_reported_once(monkeypatch, term):
    monkeypatch.setenv("TERM", term)
    display = StreamDisplay(stream := Terminal())
    display.show(snapshot())
    for _ in range(2):
        display.show(replace(snapshot(), losses=("worker 1 was killed",)))
    display.close()
    assert stream.getvalue().count("worker 1 was killed\n") == 1


def test_plain_line_of_the_start():
    assert line(snapshot(phase="starting")) == "starting 2 workers, inspecting the input"


def test_a_silent_worker_is_shown():
    silent = snapshot(silent_s=(0.0, 7.0))
    assert render(silent)[2] == "  worker 1  unresponsive for 7.0 s"
    assert line(silent).endswith("2.0 s, worker 1 unresponsive for 7.0 s")
    assert "unresponsive" not in "".join([line(snapshot()), *render(snapshot())])
