import io
import sys

import pytest

from laminar.hosting.progress_writer import ProgressWriter, write_above_progress
from tests.terminal import Terminal, visible_lines


@pytest.fixture
def screen(monkeypatch):
    for name, value in {"TERM": "xterm", "COLUMNS": "20", "LINES": "4"}.items():
        monkeypatch.setenv(name, value)
    return Terminal()


def test_a_terminal_is_redrawn_in_place_with_events_above(screen):
    writer = ProgressWriter(screen, log_interval_s=10)
    for seconds, text, shown in ((0, "a", "a"), (0.01, "not due", "a"), (1, "b", "b")):
        writer.show(seconds, lambda text=text: [text, "workers"])
        assert visible_lines(screen.getvalue()) == [shown, "workers"]
    writer.event("a worker exited")
    assert visible_lines(screen.getvalue()) == ["a worker exited", "b", "workers"]
    writer.close()
    writer.close()
    assert visible_lines(screen.getvalue()) == ["a worker exited"]


def test_a_line_from_elsewhere_is_not_erased_by_the_next_redraw(screen, monkeypatch):
    monkeypatch.setattr(sys, "stderr", screen)
    writer = ProgressWriter(screen, log_interval_s=10)
    writer.show(0, lambda: ["bar"])
    write_above_progress("during")
    writer.show(1, lambda: ["bar"])
    writer.close()
    write_above_progress("after")
    assert visible_lines(screen.getvalue()) == ["during", "after"]


def test_text_is_not_read_as_markup_and_events_are_not_cropped(screen):
    writer, text = ProgressWriter(screen, log_interval_s=10), "[red]1[/x] :smile:"
    writer.show(0, lambda: [text])
    writer.event(text * 3)
    assert visible_lines(screen.getvalue()) == [text * 3, text]


def test_progress_is_cropped_to_the_terminal(screen):
    writer = ProgressWriter(screen, log_interval_s=10)
    writer.show(0, lambda: ["x" * 30, "界" * 15, *"abcdef"])
    assert visible_lines(screen.getvalue())[:2] == ["x" * 19 + "…", "界" * 9 + " …"]
    assert len(visible_lines(screen.getvalue())) == 4
    writer.close()
    assert visible_lines(screen.getvalue()) == []


def test_the_standard_streams_and_the_cursor_stay_as_they_are(screen):
    streams = sys.stdout, sys.stderr
    ProgressWriter(screen, log_interval_s=10).show(0, lambda: ["bar"])
    assert (sys.stdout, sys.stderr) == streams
    assert screen.getvalue().rpartition("\x1b[?25")[2].startswith("h")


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


def test_a_closed_terminal_ends_the_output_and_raises_nothing(screen):
    writer = ProgressWriter(screen, log_interval_s=1)
    writer.show(0, lambda: ["bar"])
    screen.close()
    writer.show(1, lambda: ["bar"])
    writer.show(2, lambda: pytest.fail("the writer has failed, so nothing is due"))
    writer.event("lost")
    writer.close()
