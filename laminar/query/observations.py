"""Collects the values that tasks report for pruning, and notices if a rerun changes them.

The scheduler repeats the readers of an output that has changed, but it cannot undo the pruning of
their scans. Such a query starts again, and then prunes by no values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias

from laminar.batch.protocol import Output
from laminar.errors import StaleFilterError
from laminar.query.worker.key_values import KeyValues

_Reports: TypeAlias = dict[int, Mapping[int, KeyValues]]
"""The latest report of each task of a stage: the values of some columns, by position."""


class Observations:
    """The reports of one run of a query."""

    def __init__(self) -> None:
        self._latest: dict[int, _Reports] = {}
        self._sealed: dict[int, _Reports] = {}

    def begin(self, stage: int) -> Callable[[int, Output], None]:
        """Return the hook for each finished task of a stage."""
        reports = self._latest[stage] = {}

        def record(task: int, output: Output) -> None:
            reports[task] = output.value

        return record

    def seal(self, stage: int) -> dict[int, KeyValues]:
        """Return the values of all tasks of a complete stage, by the position of their column."""
        reports = self._sealed.setdefault(stage, dict(self._latest.get(stage, {})))
        values: dict[int, KeyValues] = {}
        for report in reports.values():
            for position, column in report.items():
                values[position] = values[position].union(column) if position in values else column
        return values

    def check_unchanged(self, stages: Iterable[int]) -> None:
        """Raise :class:`~laminar.errors.StaleFilterError` if a sealed stage has other values."""
        for stage in stages:
            if self._latest[stage] != self._sealed[stage]:
                raise StaleFilterError(
                    f"stage {stage} ran again and gave other keys than those that had skipped rows"
                )
