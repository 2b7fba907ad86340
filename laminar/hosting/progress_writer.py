"""Writes a job's progress: redrawn in place on a terminal, and as periodic lines elsewhere."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TextIO
from weakref import WeakSet

if TYPE_CHECKING:
    from laminar.hosting.live_lines import LiveLines

REDRAW_INTERVAL_S: Final = 0.1

_on_screen: Final[WeakSet[ProgressWriter]] = WeakSet()
"""The writers whose next redraw would erase a line that is written to their stream directly."""


def can_redraw(stream: TextIO) -> bool:
    """Whether ``stream`` is a terminal that can move its cursor."""
    return stream.isatty() and os.environ.get("TERM", "dumb") not in ("dumb", "unknown")


class ProgressWriter:
    """Shows progress, and events above it. A write error ends the output, never the job."""

    def __init__(self, stream: TextIO, log_interval_s: float) -> None:
        """``log_interval_s`` is the time between lines when ``stream`` is not a terminal."""
        self.redraws = can_redraw(stream)
        self._stream = stream
        self._live: LiveLines | None = None
        self._interval_s = REDRAW_INTERVAL_S if self.redraws else log_interval_s
        self._due_s = 0.0 if self.redraws else log_interval_s
        self._failed = False

    def show(
        self, seconds: float, render: Callable[[], Sequence[str]], *, force: bool = False
    ) -> None:
        """Write the lines that ``render`` returns, if they are due after ``seconds`` of the job."""
        if seconds < self._due_s and not force:
            return
        self._due_s = seconds + self._interval_s
        lines = render()
        if self.redraws:
            self._attempt(lambda: self._draw(lines))
        else:
            self.event("\n".join(lines))

    def event(self, text: str) -> None:
        """Write a line that stays."""
        self._attempt(lambda: self._write(text))

    def close(self) -> None:
        """Erase the progress from a terminal."""
        _on_screen.discard(self)
        live, self._live = self._live, None
        if live is not None:
            self._attempt(live.erase)

    def _draw(self, lines: Sequence[str]) -> None:
        if self._live is None:
            from laminar.hosting.live_lines import LiveLines

            self._live = LiveLines(self._stream)
            _on_screen.add(self)
        self._live.draw(lines)

    def _write(self, text: str) -> None:
        if (live := self._live) is not None:
            live.write_above(text)
        else:
            self._stream.write(f"{text}\n")
            self._stream.flush()

    def _attempt(self, write: Callable[[], None]) -> None:
        try:
            if not self._failed:
                write()
        except (OSError, ValueError):  # full, or closed
            self._failed, self._due_s = True, math.inf


def write_above_progress(text: str) -> None:
    """Write a line to standard error, above any progress that is displayed there."""
    if sys.stderr is not None:
        visible = (writer for writer in _on_screen if writer._stream is sys.stderr)
        (next(visible, None) or ProgressWriter(sys.stderr, math.inf)).event(text)
