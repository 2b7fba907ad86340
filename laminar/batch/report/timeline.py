"""The attempts of a job over time, in bounded space. Pure."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import replace
from typing import Final

from laminar.batch.summary import TaskAttempt

BARS_MAX: Final = 3000
FIRST_STEPS: Final = 1000
"""The first merge divides the elapsed time into about as many steps as a screen has pixels."""


class Timeline:
    """Beyond :data:`BARS_MAX`, attempts of one kind share a bar if they start and end together.

    So a long task, a retry and a loss stay visible among any number of ordinary tasks.
    """

    def __init__(self) -> None:
        self._bars: dict[Hashable, TaskAttempt] = {}
        self._step_s, self._limit = 0.0, BARS_MAX

    @property
    def bars(self) -> tuple[TaskAttempt, ...]:
        """In no particular order."""
        return tuple(self._bars.values())

    def add(self, attempt: TaskAttempt) -> None:
        """Record an attempt that has ended."""
        self._merge(attempt)
        now = attempt.ended_s or 0.0
        while len(self._bars) > self._limit:
            if self._step_s >= now:  # the bars differ in their workers or stages
                self._limit *= 2
                return
            self._step_s = max(2 * self._step_s, now / FIRST_STEPS)
            bars, self._bars = self.bars, {}
            for bar in bars:
                self._merge(bar)

    def _merge(self, bar: TaskAttempt) -> None:
        ended_s, step_s = bar.ended_s or 0.0, self._step_s
        kind = bar.worker, bar.stage, bar.state, bar.is_retry, bar.is_lost
        key: Hashable = len(self._bars)
        if step_s:
            key = kind, bar.started_s // step_s, (ended_s - bar.started_s) // (2 * step_s)
        if other := self._bars.get(key):
            bar = replace(
                other,
                started_s=min(bar.started_s, other.started_s),
                ended_s=max(ended_s, other.ended_s or 0.0),
                count=bar.count + other.count,
            )
        self._bars[key] = bar
