"""Human-readable formatting of numbers, summaries and tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from laminar.support.redaction import without_secrets
from laminar.support.units import count, duration, plural, rate, size

if TYPE_CHECKING:
    from laminar.batch.summary import StageProgress, Summary
    from laminar.repartition.planner.preview import Preview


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
    tasks = f"{count(stage.tasks_finished)} of {plural(stage.tasks, 'task')}, "
    return (
        f"stage {stage.number}: {'' if stage.is_finished else tasks}{plural(stage.rows, 'row')}, "
        f"{size(stage.size_bytes)}{spilled}, "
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
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Format rows as aligned columns, without trailing spaces."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]
