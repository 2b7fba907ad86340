"""Formats the figures of the report as text, for ``EXPLAIN ANALYZE``. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from laminar.admin.overview import Overview, StageView
from laminar.support.units import duration, plural, size


def format_analysis(overview: Overview) -> str:
    """The job's bottleneck, its notable events, and a few lines for each stage."""
    lines = [overview.limit, *overview.findings, ""]
    for stage in overview.graph:
        lines.extend(_stage_lines(stage))
    return "\n".join(lines)


def _stage_lines(stage: StageView) -> Iterator[str]:
    yield f"stage {stage.number}: {stage.description}"
    yield from (f"  {line}" for line in stage.skipped)

    output = f"{plural(stage.rows, 'row')}, {size(stage.size_bytes)}"
    if stage.spilled_bytes:
        output += f", {size(stage.spilled_bytes)} spilled"
    yield f"  {output} in {duration(stage.seconds)}"

    tasks = plural(stage.tasks, "task")
    if stage.retries:
        tasks += f", {stage.retries:,} repeated"
    largest = f"{duration(stage.largest_s)} ({stage.largest_task})"
    yield f"  {tasks}: median {duration(stage.median_s)}, largest {largest}"

    phases = [f"{name} {duration(seconds)}" for name, seconds in stage.phases.items()]
    yield "  " + ", ".join(phases)
