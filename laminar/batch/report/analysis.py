"""The figures of the report as text, for ``EXPLAIN ANALYZE``. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from laminar.admin.overview import Overview, StageView
from laminar.support.units import duration, plural, size


def analysis(overview: Overview) -> str:
    """What limited the job, its notable events, and its stages."""
    stages = (line for stage in overview.graph for line in _stage_lines(stage))
    return "\n".join([overview.limit, *overview.findings, "", *stages])


def _stage_lines(stage: StageView) -> Iterator[str]:
    spilled = f", {size(stage.spilled_bytes)} spilled" * bool(stage.spilled_bytes)
    retried = f", {stage.retries:,} repeated" * bool(stage.retries)
    yield f"stage {stage.number}: {stage.description}"
    yield (
        f"  {plural(stage.rows, 'row')}, {size(stage.size_bytes)}{spilled} "
        f"in {duration(stage.seconds)}"
    )
    yield (
        f"  {plural(stage.tasks, 'task')}{retried}: median {duration(stage.median_s)}, "
        f"largest {duration(stage.largest_s)} ({stage.largest_task})"
    )
    yield "  " + ", ".join(f"{name} {duration(seconds)}" for name, seconds in stage.phases.items())
