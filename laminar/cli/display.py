"""Progress display: a bar that is redrawn on a terminal, or periodic log lines elsewhere."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Sequence
from typing import Final, TextIO

from laminar.cli.streams import give_up
from laminar.cli.text import count, duration, plural, rate, size
from laminar.repartition.protocol import Progress
from laminar.repartition.summary import Snapshot

REDRAW_INTERVAL_S: Final = 0.1
LINE_INTERVAL_S: Final = 2.0
BAR_WIDTH: Final = 24
WORKERS_SHOWN: Final = 16
WIDTH_MIN: Final = 20


class Display:
    """Displays the snapshots of a job; the base class displays nothing."""

    def show(self, snapshot: Snapshot) -> None:
        """Display a snapshot, subject to rate limiting."""

    def fail(self, reason: str) -> None:
        """Record that the job has failed; the caller prints the error on the terminal."""

    def close(self) -> None:
        """Leave the terminal as it was."""


def open_display(stream: TextIO, *, quiet: bool) -> Display:
    """The display that fits the stream."""
    if quiet:
        return Display()
    if stream.isatty() and os.environ.get("TERM", "dumb") != "dumb":
        return Bar(stream)
    return Lines(stream)


class BestEffort(Display):
    """Wraps a display and ignores its write errors, so that they never fail a job."""

    def __init__(self, display: Display, stream: TextIO) -> None:
        self._display = display
        self._stream = stream

    def show(self, snapshot: Snapshot) -> None:
        """Forward the snapshot; after a write error, display nothing more."""
        try:
            self._display.show(snapshot)
        except OSError:
            self._stop()

    def close(self) -> None:
        """Close the wrapped display."""
        try:
            self._display.close()
        except OSError:
            self._stop()

    def _stop(self) -> None:
        self._display = Display()
        give_up(self._stream)


class Lines(Display):
    """A line every few seconds, for logs."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._next = 0.0
        self._phase = ""
        self._losses = 0

    def show(self, snapshot: Snapshot) -> None:
        """Print a line on a phase change, on a worker loss, or after the interval."""
        for loss in snapshot.losses[self._losses :]:
            print(loss, file=self._stream, flush=True)
        self._losses = len(snapshot.losses)
        now = time.monotonic()
        if snapshot.phase == self._phase and now < self._next:
            return
        self._phase, self._next = snapshot.phase, now + LINE_INTERVAL_S
        print(line(snapshot), file=self._stream, flush=True)


class Redrawn:
    """A block of terminal lines that is redrawn in place."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._drawn = 0

    def draw(self, lines: Sequence[str]) -> None:
        """Replace the previous lines with these, truncated to the terminal's height."""
        lines = lines[: max(1, shutil.get_terminal_size().lines - 1)]
        body = "".join(f"\x1b[2K{text}\n" for text in lines)
        self._stream.write(self._home() + "\x1b[0J" + body)
        self._stream.flush()
        self._drawn = len(lines)

    def erase(self) -> None:
        """Leave the terminal as it was."""
        if self._drawn:
            self._stream.write(self._home() + "\x1b[0J")
            self._stream.flush()
            self._drawn = 0

    def _home(self) -> str:
        return f"\x1b[{self._drawn}F" if self._drawn else ""


class Bar(Display):
    """The bar and the workers' states, redrawn in place."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._place = Redrawn(stream)
        self._next = 0.0
        self._losses = 0

    def show(self, snapshot: Snapshot) -> None:
        """Redraw at a limited rate; messages about lost workers stay above the bar."""
        losses = snapshot.losses[self._losses :]
        if losses:
            self.close()
            self._stream.write("".join(f"{loss}\n" for loss in losses))
            self._losses, self._next = len(snapshot.losses), 0.0
        now = time.monotonic()
        if now < self._next:
            return
        self._next = now + REDRAW_INTERVAL_S
        self._place.draw(render(snapshot, shutil.get_terminal_size().columns))

    def close(self) -> None:
        """Erase the bar; the summary takes its place."""
        self._place.erase()


def share(snapshot: Snapshot) -> float | None:
    """How much of the input has been read, 0 to 1; None while that is unknown."""
    if snapshot.rows_total:
        return min(1.0, snapshot.rows_read / snapshot.rows_total)
    if snapshot.bytes_total:
        return min(1.0, snapshot.bytes_read / snapshot.bytes_total)
    return None


def line(snapshot: Snapshot) -> str:
    """The state of a job in one plain line."""
    if snapshot.phase == "starting":
        return f"starting {plural(len(snapshot.workers), 'worker')}, inspecting the input"
    silent = "".join(
        f", worker {number} unresponsive for {duration(seconds)}"
        for number, seconds in enumerate(snapshot.silent_s)
        if seconds
    )
    done = share(snapshot)
    percent = "" if done is None else f"{done:4.0%}, "
    return (
        f"{snapshot.phase}: {percent}{count(snapshot.rows_read)} rows read "
        f"({size(snapshot.bytes_read)} of {size(snapshot.bytes_total)}), "
        f"{count(snapshot.rows_written)} written, {duration(snapshot.seconds)}{silent}"
        f"{_computed(snapshot)}"
    )


def _computed(snapshot: Snapshot) -> str:
    return (
        ", {:,} of {:,} partitions computed".format(*snapshot.computed) if snapshot.computed else ""
    )


def render(snapshot: Snapshot, width: int) -> list[str]:
    """The lines of the bar and of the workers, none wider than ``width`` columns."""
    done = share(snapshot)
    percent = "   –" if done is None else f"{done:4.0%}"
    speed = snapshot.rows_read / snapshot.seconds if snapshot.seconds > 0 else 0.0
    head = (
        f"{percent} {bar(done)} {count(snapshot.rows_read)} rows  {size(snapshot.bytes_read)}  "
        f"{rate(speed)}  {duration(snapshot.seconds)}{_computed(snapshot)}"
    )
    if snapshot.phase != "shuffling":
        head += f"  {snapshot.phase}"
    lines = [head]
    shown = zip(snapshot.workers[:WORKERS_SHOWN], snapshot.silent_s, strict=False)
    for number, (worker, silent_s) in enumerate(shown):
        state = f"unresponsive for {duration(silent_s)}" if silent_s else worker_state(worker)
        lines.append(f"  worker {number}  {state}")
    hidden = len(snapshot.workers) - WORKERS_SHOWN
    if hidden > 0:
        lines.append(f"  and {plural(hidden, 'more worker')}")
    return fitted(lines, width)


def bar(done: float | None) -> str:
    """A progress bar for a fraction from 0 to 1."""
    filled = round(BAR_WIDTH * (done or 0.0))
    return "█" * filled + "░" * (BAR_WIDTH - filled)


def worker_state(worker: Progress | None) -> str:
    """A description of one worker's state."""
    if worker is None:
        return "starting"
    return (
        f"{worker.state:<19}  read {count(worker.rows_read)}  wrote {count(worker.rows_written)}  "
        f"sent {size(worker.bytes_sent)}  memory {size(worker.rss_bytes)}"
    )


def fitted(lines: Sequence[str], width: int) -> list[str]:
    """Truncate lines to ``width`` terminal columns."""
    most = max(WIDTH_MIN, width - 1)
    return [text if len(text) <= most else text[: most - 1] + "…" for text in lines]
