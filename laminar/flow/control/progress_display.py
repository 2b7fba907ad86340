"""What a running job shows on standard error: a line of progress, and events above it."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Final, TextIO

if TYPE_CHECKING:
    from laminar.flow.control.supervisor import Progress

LOG_INTERVAL_S: Final = 10.0
"""The interval between progress lines when the output is not a terminal."""

LAG_SHOWN_S: Final = 86_400.0
"""A larger lag means that the job processes historical data, so it is not shown."""

ERASE: Final = "\r\x1b[2K"


class Terminal:
    """Standard error, or another stream. A write error never fails the job."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._redraws = stream.isatty()
        self._line = ""
        self._next_s = LOG_INTERVAL_S

    def show(self, progress: Progress) -> None:
        """Display the job's progress."""
        if self._redraws:
            self._line = describe(progress)[: shutil.get_terminal_size().columns - 1]
            self._write(ERASE + self._line)
        elif progress.seconds >= self._next_s:
            self._next_s = progress.seconds + LOG_INTERVAL_S
            self._write(describe(progress) + "\n")

    def say(self, text: str) -> None:
        """Print an event."""
        if self._redraws:
            self._write(f"{ERASE}{text}\n{self._line}")
        else:
            self._write(text + "\n")

    def close(self) -> None:
        """Leave the terminal as it was."""
        if self._line:
            self._write(ERASE)
            self._line = ""

    def _write(self, text: str) -> None:
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):  # closed, or full
            self._redraws, self._next_s = False, float("inf")


def describe(progress: Progress) -> str:
    """One line: rows, speed, and the last checkpoint."""
    speed = progress.rows_read / progress.seconds if progress.seconds else 0.0
    parts = [
        f"{progress.seconds:.0f} s",
        f"{progress.rows_read:,} rows read ({speed:,.0f}/s)",
        f"{progress.rows_written:,} written",
    ]
    if progress.rows_late:
        parts.append(f"{progress.rows_late:,} late")
    if progress.lag_s is not None and progress.lag_s < LAG_SHOWN_S:
        parts.append(f"{progress.lag_s:,.1f} s behind")
    if progress.checkpoint:
        size_mib, took_s = progress.checkpoint_bytes / (1 << 20), progress.checkpoint_s
        parts.append(f"checkpoint {progress.checkpoint} ({size_mib:,.1f} MiB, {took_s:.2f} s)")
    parts.append(f"{progress.workers} worker{'' if progress.workers == 1 else 's'}")
    if progress.restarts:
        parts.append(f"{progress.restarts} replaced")
    return "  ".join(parts)


def outcome(progress: Progress) -> str:
    """The summary line of a finished job."""
    seconds = progress.seconds
    speed = progress.rows_read / seconds if seconds else 0.0
    text = f"finished: {progress.rows_read:,} rows read, {progress.rows_written:,} written"
    if progress.rows_late:
        text += f", {progress.rows_late:,} late"
    if progress.restarts:
        who = "a worker was" if progress.restarts == 1 else f"{progress.restarts} workers were"
        text += f", including replays after {who} replaced"
    return f"{text}, in {seconds:.1f} s ({speed:,.0f} rows/s)"
