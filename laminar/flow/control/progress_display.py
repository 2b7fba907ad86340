"""What a running job shows on standard error: a line of progress, and its summary."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from laminar.support.units import plural

if TYPE_CHECKING:
    from laminar.flow.control.supervisor import Progress
    from laminar.hosting.progress_writer import ProgressWriter

LOG_INTERVAL_S: Final = 10.0
"""The interval between progress lines when the output is not a terminal."""

LAG_S_MAX: Final = 86_400.0
"""A larger lag means that the job processes historical data, so it is not shown."""


def show(writer: ProgressWriter, progress: Progress) -> None:
    """Display the job's progress."""
    writer.show(progress.seconds, lambda: [describe(progress)])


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
    if progress.dead_letters:
        parts.append(plural(progress.dead_letters, "dead letter"))
    if progress.lag_s is not None and progress.lag_s < LAG_S_MAX:
        parts.append(f"{progress.lag_s:,.1f} s behind")
    if progress.checkpoint:
        size_mib, took_s = progress.checkpoint_bytes / (1 << 20), progress.checkpoint_s
        parts.append(f"checkpoint {progress.checkpoint} ({size_mib:,.1f} MiB, {took_s:.2f} s)")
    parts.append(plural(progress.workers, "worker"))
    if progress.restarts:
        parts.append(f"{progress.restarts} replaced")
    return "  ".join(parts)


def outcome(progress: Progress, ending: str = "finished") -> str:
    """The summary line of a run."""
    seconds = progress.seconds
    speed = progress.rows_read / seconds if seconds else 0.0
    text = f"{ending}: {progress.rows_read:,} rows read, {progress.rows_written:,} written"
    if progress.rows_late:
        text += f", {progress.rows_late:,} late"
    if progress.dead_letters:
        text += f", {plural(progress.dead_letters, 'dead letter')}"
    if progress.restarts:
        subject = "a worker was" if progress.restarts == 1 else f"{progress.restarts} workers were"
        text += f", including replays after {subject} replaced"
    return f"{text}, in {seconds:.1f} s ({speed:,.0f} rows/s)"
