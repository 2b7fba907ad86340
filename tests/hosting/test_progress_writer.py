import io
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.hosting.progress_writer import WIDTH_MIN, ProgressWriter, fitted, write_above_progress


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_a_terminal_is_redrawn_in_place_with_events_above(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    writer = ProgressWriter(screen := Terminal(), log_interval_s=10)
    for seconds, text in ((0, "a"), (0.01, "not due"), (1, "b")):
        writer.show(seconds, lambda text=text: [text, "workers"])
    writer.event("a worker exited")
    writer.close()
    writer.close()
    frames = screen.getvalue().replace("\x1b[2K", "").split("\x1b[2F\x1b[0J")
    assert frames == ["a\nworkers\n", "b\nworkers\n", "a worker exited\nb\nworkers\n", ""]


def test_a_line_from_elsewhere_is_not_erased_by_the_next_redraw(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stderr", screen := Terminal())
    writer = ProgressWriter(screen, log_interval_s=10)
    writer.show(0, lambda: ["bar"])
    write_above_progress("during")
    writer.close()
    write_above_progress("after")
    frames = screen.getvalue().replace("\x1b[2K", "").split("\x1b[1F\x1b[0J")
    assert frames == ["bar\n", "during\nbar\n", "after\n"]


@pytest.mark.parametrize(("stream", "term"), [(io.StringIO, "xterm"), (Terminal, "dumb")])
def test_a_log_gets_plain_lines_at_intervals(monkeypatch, stream, term):
    monkeypatch.setenv("TERM", term)
    writer = ProgressWriter(log := stream(), log_interval_s=10)
    for seconds in range(25):
        writer.show(seconds, lambda seconds=seconds: [f"{seconds} s"], force=seconds == 3)
    writer.event("a worker exited")
    writer.close()
    assert log.getvalue() == "3 s\n13 s\n23 s\na worker exited\n"


@pytest.mark.parametrize("error", [OSError, ValueError])
def test_a_write_error_ends_the_output_and_is_not_raised(error):
    attempts = []

    class Broken(io.StringIO):
        def write(self, text):
            attempts.append(text)
            raise error

    writer = ProgressWriter(Broken(), log_interval_s=1)
    writer.show(5, lambda: ["first"])
    writer.event("second")
    writer.close()
    assert attempts == ["first\n"]


@pytest.mark.slow
@given(st.integers(0, 300), st.lists(st.text(max_size=400)))
def test_no_line_is_wider_than_the_terminal(width, lines):
    assert all(len(text) < max(width, WIDTH_MIN + 1) for text in fitted(lines, width))
