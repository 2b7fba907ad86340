"""Writes a job's progress: redrawn in place on a terminal, and as periodic lines elsewhere."""

from __future__ import annotations

import math
import os
import shutil
import sys
from collections.abc import Callable, Sequence
from typing import Final, TextIO
from weakref import WeakKeyDictionary

REDRAW_INTERVAL_S: Final = 0.1
WIDTH_MIN: Final = 20

_on_screen: Final[WeakKeyDictionary[ProgressWriter, TextIO]] = WeakKeyDictionary()
"""The writers whose next redraw would erase a line that is written to their stream directly."""


class Redrawn:
    """A block of terminal lines that is redrawn in place."""

    def __init__(self, stream: TextIO) -> None:
        self.lines: Sequence[str] = ()
        """What is on the screen."""
        self._stream = stream

    def draw(self, lines: Sequence[str], above: str = "") -> None:
        """Replace the previous lines with these, truncated to the terminal's height.

        The text ``above`` them stays on the screen.
        """
        lines = lines[: max(1, shutil.get_terminal_size().lines - 1)]
        erase = f"\x1b[{len(self.lines)}F\x1b[0J" if self.lines else ""
        self._stream.write(erase + above + "".join(f"\x1b[2K{text}\n" for text in lines))
        self._stream.flush()
        self.lines = lines


def fitted(lines: Sequence[str], width: int) -> list[str]:
    """Truncate lines to ``width`` terminal columns."""
    most = max(WIDTH_MIN, width - 1)
    return [text if len(text) <= most else text[: most - 1] + "…" for text in lines]


class ProgressWriter:
    """Shows progress, and events above it. A write error ends the output, never the job."""

    def __init__(self, stream: TextIO, log_interval_s: float) -> None:
        """``log_interval_s`` is the time between lines when ``stream`` is not a terminal."""
        self.redraws = stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self._screen = Redrawn(stream)
        self._interval_s = REDRAW_INTERVAL_S if self.redraws else log_interval_s
        self._due_s = 0.0 if self.redraws else log_interval_s
        self._failed = False
        if self.redraws:
            _on_screen[self] = stream

    def show(
        self, seconds: float, render: Callable[[], Sequence[str]], *, force: bool = False
    ) -> None:
        """Write the lines that ``render`` returns, if they are due after ``seconds`` of the job."""
        if seconds < self._due_s and not force:
            return
        self._due_s = seconds + self._interval_s
        if self.redraws:
            self._draw(fitted(render(), shutil.get_terminal_size().columns))
        else:
            self.event("\n".join(render()))

    def event(self, text: str) -> None:
        """Write a line that stays."""
        self._draw(self._screen.lines, f"{text}\n")

    def close(self) -> None:
        """Erase the progress from a terminal."""
        if self._screen.lines:
            self._draw(())

    def _draw(self, lines: Sequence[str], above: str = "") -> None:
        try:
            if not self._failed:
                self._screen.draw(lines, above)
        except (OSError, ValueError):  # full, or closed
            self._failed, self._due_s = True, math.inf


def write_above_progress(text: str) -> None:
    """Write a line to standard error, above any progress that is displayed there."""
    if sys.stderr is not None:
        visible = (
            writer for writer, to in _on_screen.items() if to is sys.stderr and writer._screen.lines
        )
        (next(visible, None) or ProgressWriter(sys.stderr, math.inf)).event(text)
