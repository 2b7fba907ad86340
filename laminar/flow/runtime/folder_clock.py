"""The watermark of a worker's share of files: a fixed set, a watched folder or a table. Pure.

Invariant: the watermark passes no row that was listed and is still unread, so the order in which
files are read makes no row late.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import chain
from typing import Final

import pyarrow as pa

from laminar.flow.connectors.sources import EventTimes, FixedSource, FolderItem, WatchedSource
from laminar.flow.execution_plan import Branch, Plan, SourceStage
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, earliest_of
from laminar.flow.runtime.watermarks import Clock, Phase, Report
from laminar.flow.steps import Map

SHARE: Final = ""
"""The one split that stands for all splits of an ordered source on a worker."""


def folder_branches(plan: Plan, stage: SourceStage) -> list[Branch]:
    """The outputs of a file source whose event-time watermarks an operator uses."""
    if not isinstance(stage.source, FixedSource | WatchedSource):
        return []
    groups = plan.time_groups()
    return [
        branch
        for branch in stage.outputs
        if branch.event_time and not branch.event_time.processing and groups[branch.name]
    ]


def event_times_of(branches: Collection[Branch]) -> EventTimes | None:
    """How the source finds the earliest event time of its rows in any of ``branches``."""
    timed = [(branch, branch.event_time) for branch in branches if branch.event_time]
    chains = [branch.up_to_event_time for branch, _ in timed]
    columns = [time.column for _, time in timed]
    if not columns:
        return None
    is_computed = any(isinstance(step, Map) for step in chain.from_iterable(chains))

    def earliest(batch: pa.RecordBatch) -> int:
        evaluation = Evaluation(batch)
        results = (evaluation.after(steps if is_computed else ()) for steps in chains)
        return min(map(earliest_of, results, columns))

    return EventTimes(() if is_computed else tuple(columns), earliest)


class FolderClock(Clock):
    """Holds the watermark behind the backlog."""

    _unread_from = BEGIN_OF_TIME
    _now_us = _listed_us = 0
    _proposed: tuple[int, int] | None = None
    """The watermark that this idle worker would follow, and the wall-clock time since when."""

    def observe(self, item: object, now_us: int) -> None:
        """Record the result of a poll, before :meth:`see` gets its rows."""
        self._now_us = now_us
        if isinstance(item, FolderItem):
            self._unread_from, self._listed_us = item.unread_from, item.listed_us

    def tick(self, elapsed_us: int, waiting: Collection[str]) -> None:
        """See :class:`.Clock`."""
        super().tick(elapsed_us, self.splits if self._has_backlog else ())

    def advance(self, same: Collection[Report], others: Collection[Report]) -> None:
        """See :class:`.Clock`. All workers of a scheduled run end at the latest row of any."""
        if self._is_caught_up and same:
            reading = [peer.watermark for peer in same if peer.phase == Phase.READING]
            reached = min(reading) if reading else max(peer.highest for peer in same)
            self._raise_split(SHARE, reached)
        super().advance(same, others)

    def report(self) -> Report:
        """See :class:`.Clock`. Other sources wait for a backlog, however slowly it advances."""
        report = super().report()
        return report._replace(advancing=True) if self._has_backlog else report

    def warn_if_held(self, peers: Collection[Report]) -> None:
        """See :class:`.Clock`."""
        if not (self._has_backlog or self._is_caught_up):
            super().warn_if_held(peers)

    @property
    def _has_backlog(self) -> bool:
        return self._unread_from < END_OF_TIME

    def _active(self) -> dict[str, int]:
        if not self._has_backlog:
            return super()._active()
        limit = max(BEGIN_OF_TIME, self._unread_from - self.time.lateness_us)
        return {SHARE: min(self.splits[SHARE], limit)}

    def _follow(self, watermark: int) -> None:
        """Wait for the next listing: others may be reading a commit with files for this worker."""
        if self._is_caught_up:
            self.advance_to(watermark)
        elif self._proposed is None:
            self._proposed = watermark, self._now_us
        elif self._listed_us > self._proposed[1]:
            self.advance_to(self._proposed[0])
            self._proposed = watermark, self._now_us
