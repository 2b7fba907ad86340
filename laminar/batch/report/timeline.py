"""Keeps the attempts of a job for the report's Gantt chart, in bounded space. Pure."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import replace
from typing import Final

from laminar.batch.summary import TaskAttempt

BARS_MAX: Final = 3000
FIRST_STEPS: Final = 1000
"""The first merge divides the elapsed time into about as many steps as a screen has pixels."""


class Timeline:
    """The bars of the chart: one for each ended attempt, until there are :data:`BARS_MAX`.

    Beyond that, time is divided into steps, and attempts of one kind share a bar if they start in
    the same step and take about as long. A long task, a retry and a loss therefore stay visible
    among any number of ordinary tasks. The steps grow whenever there are too many bars again.
    """

    def __init__(self) -> None:
        self._bars: dict[Hashable, TaskAttempt] = {}
        self._step_s = 0.0
        """The length of a step; 0 until bars are first merged."""
        self._bars_max = BARS_MAX

    @property
    def bars(self) -> tuple[TaskAttempt, ...]:
        """All bars, in no particular order."""
        return tuple(self._bars.values())

    def add(self, attempt: TaskAttempt) -> None:
        """Record an attempt that has ended."""
        self._insert(attempt)
        now = attempt.ended_s or 0.0
        while len(self._bars) > self._bars_max:
            if self._step_s >= now:
                # Longer steps would not help: the bars differ in their workers or stages.
                self._bars_max *= 2
                return
            self._step_s = max(2 * self._step_s, now / FIRST_STEPS)
            previous_bars = self.bars
            self._bars = {}
            for bar in previous_bars:
                self._insert(bar)

    def _insert(self, bar: TaskAttempt) -> None:
        """Add ``bar``, or widen a similar bar to cover it."""
        if not self._step_s:
            unique_key = len(self._bars)
            self._bars[unique_key] = bar
            return
        ended_s = bar.ended_s or 0.0
        kind = (bar.worker, bar.stage, bar.state, bar.is_retry, bar.is_lost)
        start_step = bar.started_s // self._step_s
        duration_class = (ended_s - bar.started_s) // (2 * self._step_s)
        key = (kind, start_step, duration_class)
        if similar_bar := self._bars.get(key):
            bar = replace(
                similar_bar,
                started_s=min(bar.started_s, similar_bar.started_s),
                ended_s=max(ended_s, similar_bar.ended_s or 0.0),
                count=bar.count + similar_bar.count,
            )
        self._bars[key] = bar
