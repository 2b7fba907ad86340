"""Human-readable formatting of numbers, summaries and tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from laminar.redaction import without_secrets

if TYPE_CHECKING:
    from laminar.batch.summary import StageProgress, Summary
    from laminar.repartition.planner.preview import Preview

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB")


def count(number: float) -> str:
    """``6,001,215``."""
    return f"{round(number):,}"


def size(number: float) -> str:
    """``512 bytes``, ``31.2 MiB``, ``1.4 GiB``."""
    if number < 1024:
        return f"{round(number)} bytes"
    for unit in _UNITS:
        number /= 1024
        if number < 1024 or unit == _UNITS[-1]:
            break
    return f"{number:,.1f} {unit}" if number < 100 else f"{number:,.0f} {unit}"


def rate(rows_per_second: float) -> str:
    """``2.1 M rows/s``, ``350 k rows/s``, ``12 rows/s``."""
    if rows_per_second >= 1e6:
        return f"{rows_per_second / 1e6:.1f} M rows/s"
    if rows_per_second >= 1e4:
        return f"{rows_per_second / 1e3:.0f} k rows/s"
    return f"{count(rows_per_second)} rows/s"


def duration(seconds: float) -> str:
    """``2.9 s`` below a minute, ``1:04`` and ``2:00:07`` above."""
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def plural(number: int, noun: str) -> str:
    """``1 file``, ``16 files``."""
    return f"{count(number)} {noun}" + ("" if number == 1 else "s")


def summary_lines(summary: Summary) -> list[str]:
    """The summary of a finished job, as lines."""
    rows = plural(summary.rows, "row")
    parts = plural(len(summary.stages), "stage") if summary.stages else None
    parts = parts or plural(summary.partitions, "partition")
    head = f"{rows} in {parts} in {duration(summary.seconds)}"
    # Not a subset of the shuffled bytes: framing makes small batches larger on the wire.
    wire = f", {size(summary.bytes_sent)} on the wire between {plural(summary.workers, 'worker')}"
    if summary.bytes_sent < summary.bytes_unencoded:
        wire += f" ({size(summary.bytes_unencoded)} before compression)"
    return [
        f"{head} ({rate(summary.rows_per_second)})",
        f"  shuffled {size(summary.bytes_shuffled)} of rows{wire if summary.workers > 1 else ''}",
        *(f"  {stage_line(stage)}" for stage in summary.stages),
        f"  wrote {size(summary.bytes_written)} to {summary.output}",
        f"  largest worker {size(summary.peak_rss_bytes)}",
        *(["", f"{summary.create_table};"] if summary.create_table else []),
    ]


def stage_line(stage: StageProgress) -> str:
    """A stage of a SQL query with its output so far."""
    spilled = f", {size(stage.spilled_bytes)} spilled" if stage.spilled_bytes else ""
    return (
        f"stage {stage.number}: {plural(stage.rows, 'row')}, {size(stage.size_bytes)}{spilled}, "
        f"{duration(stage.seconds)} ({printable(stage.description)})"
    )


def preview_lines(preview: Preview) -> list[str]:
    """The result of a dry run, as lines."""
    rows = "rows" if preview.rows is None else plural(preview.rows, "row")
    width = max(map(len, preview.schema))
    folders = "".join(f"{column}=…/" for column in preview.folders)
    memory = f"{size(preview.memory_bytes)} for {plural(preview.workers, 'worker')}"
    least = size(preview.least_memory_limit_bytes)
    lines = [
        f"{rows} in {plural(preview.files, 'file')} ({size(preview.size_bytes)})",
        *(f"  {printable(name):{width}}  {kind}" for name, kind in preview.schema.items()),
        f"to {plural(preview.partitions, 'partition')} in {preview.output}/{folders}",
        f"  memory: at most {memory}; the smallest --memory-limit is {least}",
    ]
    if preview.spilled_bytes is None or preview.spilled_bytes:
        on_disk = "all rows" if preview.spilled_bytes is None else size(preview.spilled_bytes)
        lines.append(f"  disk: up to {on_disk} in temporary spill files")
    return [*lines, "nothing was written"]


def one_line(error: Exception) -> str:
    """An error's message on one line, with passwords redacted."""
    return " ".join(without_secrets(str(error)).split())


def printable(text: str) -> str:
    """Escape non-printable characters, so that untrusted text cannot control the terminal."""
    return "".join(it if it.isprintable() else ascii(it)[1:-1] for it in text)


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Format rows as aligned columns, without trailing spaces."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]
