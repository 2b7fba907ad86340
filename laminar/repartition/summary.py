"""The progress and summary of a batch job, which are defined in :mod:`laminar.batch.summary`."""

from laminar.batch.summary import (
    OnProgress,
    Snapshot,
    StageProgress,
    Summary,
    TaskAttempt,
    with_removal,
)

__all__ = ["OnProgress", "Snapshot", "StageProgress", "Summary", "TaskAttempt", "with_removal"]
