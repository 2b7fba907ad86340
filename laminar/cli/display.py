"""Progress display: a bar that is redrawn on a terminal, or periodic log lines elsewhere."""

from __future__ import annotations

from typing import Final, TextIO

from laminar.batch.summary import Snapshot, StageProgress, WorkerProgress
from laminar.cli.text import stage_line
from laminar.hosting.progress_writer import ProgressWriter
from laminar.support.units import count, duration, plural, rate, size

LINE_INTERVAL_S: Final = 2.0
BAR_WIDTH: Final = 24
WORKER_LINES_MAX: Final = 16
STAGE_LINES_MAX: Final = 8


class StreamDisplay:
    """A bar with the workers' states on a terminal, and a line every few seconds elsewhere."""

    def __init__(self, stream: TextIO) -> None:
        self._writer = ProgressWriter(stream, LINE_INTERVAL_S)
        self._phase = ""
        self._losses = 0

    def show(self, snapshot: Snapshot) -> None:
        """Show new worker losses and a new phase at once, and other changes when they are due."""
        writer = self._writer
        for loss in snapshot.losses[self._losses :]:
            writer.event(loss)
        changed = snapshot.phase != self._phase
        self._phase, self._losses = snapshot.phase, len(snapshot.losses)
        writer.show(
            snapshot.seconds,
            lambda: render(snapshot) if writer.redraws else [line(snapshot)],
            force=changed,
        )

    def close(self) -> None:
        """Erase the bar; the summary takes its place."""
        self._writer.close()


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
    if snapshot.phase == "counting":
        return (
            f"counting the rows of {plural(snapshot.files, 'file')}, {duration(snapshot.seconds)}"
        )
    silent = "".join(
        f", worker {number} unresponsive for {duration(seconds)}"
        for number, seconds in enumerate(snapshot.silent_s)
        if seconds
    )
    if snapshot.stages:
        stage = stage_line(_busy_stage(snapshot))
        return f"{snapshot.phase}: {duration(snapshot.seconds)}, {stage}{silent}"
    done = share(snapshot)
    percent = "" if done is None else f"{done:4.0%}, "
    return (
        f"{snapshot.phase}: {percent}{count(snapshot.rows_read)} rows read "
        f"({size(snapshot.bytes_read)} of {size(snapshot.bytes_total)}), "
        f"{count(snapshot.rows_written)} written, {duration(snapshot.seconds)}{silent}"
        f"{_computed(snapshot)}"
    )


def _busy_stage(snapshot: Snapshot) -> StageProgress:
    """Tasks start in the order of their stages."""
    return next((stage for stage in snapshot.stages if not stage.is_finished), snapshot.stages[-1])


def _computed(snapshot: Snapshot) -> str:
    return (
        ", {:,} of {:,} partitions computed".format(*snapshot.computed) if snapshot.computed else ""
    )


def render(snapshot: Snapshot) -> list[str]:
    """The lines of the bar and of the workers, or of the latest stages of a SQL query."""
    if snapshot.stages:
        others = [stage for stage in snapshot.stages if stage is not _busy_stage(snapshot)]
        earlier = others[1 - STAGE_LINES_MAX :]
        return [*(f"  {stage_line(stage)}" for stage in earlier), line(snapshot)]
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
    listed = zip(snapshot.workers[:WORKER_LINES_MAX], snapshot.silent_s, strict=False)
    for number, (worker, silent_s) in enumerate(listed):
        state = f"unresponsive for {duration(silent_s)}" if silent_s else worker_state(worker)
        lines.append(f"  worker {number}  {state}")
    hidden = len(snapshot.workers) - WORKER_LINES_MAX
    if hidden > 0:
        lines.append(f"  and {plural(hidden, 'more worker')}")
    return lines


def bar(done: float | None) -> str:
    """A progress bar for a fraction from 0 to 1."""
    filled = round(BAR_WIDTH * (done or 0.0))
    return "█" * filled + "░" * (BAR_WIDTH - filled)


def worker_state(worker: WorkerProgress | None) -> str:
    """A description of one worker's state."""
    if worker is None:
        return "starting"
    return (
        f"{worker.state:<19}  read {count(worker.rows_read)}  wrote {count(worker.rows_written)}  "
        f"sent {size(worker.bytes_sent)}  memory {size(worker.rss_bytes)}"
    )
