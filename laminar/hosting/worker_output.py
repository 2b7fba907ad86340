"""What workers print and log: the driver shows it, labelled by worker and rate-limited."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

WINDOW_S: Final = 10.0
WINDOW_LINES_MAX: Final = 1000

LAST_LINES_KEPT: Final = 50
"""The end of a flood is shown too, since it may hold a traceback."""


class WorkerOutput:
    """Passes on one worker's lines, up to a limit per window of time."""

    def __init__(self, name: str, write: Callable[[str], None]) -> None:
        self._name = name
        self._write = write
        self._window_ends = -math.inf
        self._lines = 0
        self._last: deque[str] = deque(maxlen=LAST_LINES_KEPT)

    def add(self, line: str, now: float) -> None:
        """Show a line, or hold it back if the window is full."""
        self.flush(now)
        if not self._lines:
            self._window_ends = now + WINDOW_S
        self._lines += 1
        if self._lines <= WINDOW_LINES_MAX:
            self._show(line)
        else:
            self._last.append(line)

    def flush(self, now: float = math.inf) -> None:
        """If the window has ended, report the lines that it dropped, and show its last ones."""
        if now < self._window_ends:
            return
        if (dropped := self._lines - WINDOW_LINES_MAX - len(self._last)) > 0:
            self._show(
                f"dropped {dropped:,} line{'s' * (dropped > 1)} of output: the limit is "
                f"{WINDOW_LINES_MAX:,} in {WINDOW_S:g} s"
            )
        while self._last:
            self._show(self._last.popleft())
        self._lines = 0

    def _show(self, line: str) -> None:
        self._write(f"[{self._name}] {line}")


def log_levels() -> dict[str, int]:
    """The levels that this process has set on loggers, except on those of Laminar."""
    loggers = [logging.root, *logging.root.manager.loggerDict.copy().values()]
    return {
        logger.name: logger.level
        for logger in loggers
        if isinstance(logger, logging.Logger) and logger.level
        if logger.name.partition(".")[0] != "laminar"
    }


def set_log_levels(levels: Mapping[str, int]) -> None:
    """Make a worker log what the driver would, given its :func:`log_levels`."""
    if levels == log_levels():
        return
    own = logging.getLogger("laminar")
    own.setLevel(own.getEffectiveLevel())
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    # A handler on the root logger would disable the user's own call of basicConfig.
    if logging.lastResort is not None:
        logging.lastResort.setLevel(logging.NOTSET)
