"""Watermark generation for one source link on one worker: idleness, future times, alignment. Pure.

An exchange takes the minimum over all workers, so a worker whose splits are all idle has to follow
the others. Workers therefore broadcast a :class:`Report`.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection, Mapping
from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, FINITE_US, latest_of, times_of
from laminar.flow.steps import MAX_FUTURE_US, EventTime
from laminar.partition.gather import array_of

HELD_WARNING_US: Final = 20 * 10**6
WARNING_INTERVAL_US: Final = 600 * 10**6

AHEAD_ROWS_MAX: Final = 500_000
"""A source is paused when this many of its rows are ahead of another source in event time."""

AHEAD_ROW_BYTES: Final = 512
"""A wider row counts as several."""

STALLED_US: Final = 2 * 10**6
"""Other sources do not wait for one whose watermark has not advanced for this long."""

_log = logging.getLogger(__name__)


class Phase(IntEnum):
    """How far a link has come in a scheduled run, on one worker."""

    READING = 0
    CAUGHT_UP = 1
    """The worker has read its share of what is available."""
    SETTLED = 2
    """All workers have, and this worker's watermark reflects that."""


class Report(NamedTuple):
    """The event-time progress of one link on one worker."""

    watermark: int = BEGIN_OF_TIME
    highest: int = BEGIN_OF_TIME
    """The watermark of the split that is farthest ahead."""
    lateness_us: int = 0
    active: bool = True
    """False when every split is idle or has ended."""
    advancing: bool = True
    phase: int = Phase.READING

    @property
    def frontier(self) -> int:
        """The watermark without its lateness."""
        return self.watermark + self.lateness_us


Reports: TypeAlias = dict[str, list[Report]]
"""By link, then by worker index."""


def encode_reports(reports: Reports, worker: int) -> pa.RecordBatch:
    """The reports of one worker, as a column for each link."""
    columns = [array_of(np.array(by_worker[worker], np.int64)) for by_worker in reports.values()]
    return pa.record_batch(columns, list(reports))


def decode_reports(batch: pa.RecordBatch) -> dict[str, Report]:
    """The latest report of each link. The transport concatenates batches that queue up."""
    size = len(Report._fields)
    return {name: Report(*fields[-size:]) for name, fields in batch.to_pydict().items()}


class Clock:
    """Tracks the watermark of each split; ``floor`` is the restored watermark of the link."""

    def __init__(
        self,
        time: EventTime,
        splits: Mapping[str, int],
        floor: int,
        describe: Callable[[str], str],
    ) -> None:
        self.time = time
        self.splits = dict(splits)
        self.watermark = floor
        self.rows_at_us: dict[str, int] = {}
        """The wall-clock time at which each split last had rows."""
        self._describe = describe
        self._elapsed_us = self._advanced_at = 0
        self._seen_at = dict.fromkeys(splits, 0)
        self._read: set[str] = set()
        self._is_caught_up = False
        self._warned_at: dict[str, int] = {}
        self._ahead: deque[tuple[int, int]] = deque()
        """The progress after each recent batch, and the total number of rows by then."""
        self._rows = self._rows_caught_up = 0

    def tick(self, elapsed_us: int, waiting: Collection[str]) -> None:
        """Count time in which the source was polled; it is not idle time for ``waiting`` splits."""
        self._elapsed_us += elapsed_us
        for split in waiting:
            self._seen_at[split] += elapsed_us

    def see(self, split: str, batch: pa.RecordBatch | None, now_us: int) -> None:
        """Record rows of ``split``, which may be new."""
        self.splits.setdefault(split, self.watermark)
        self._seen_at.setdefault(split, self._elapsed_us)
        if batch is None:
            return
        self._read.add(split)
        self._seen_at[split], self.rows_at_us[split] = self._elapsed_us, now_us
        self._rows += max(batch.num_rows, size_of(batch) // AHEAD_ROW_BYTES) if len(batch) else 0
        latest, bound = latest_of(batch, self.time.column), self.time.max_future_us
        limit = now_us + (MAX_FUTURE_US if bound is None else bound)
        if latest > limit:
            self._warn_of_future(split, latest)
            times = times_of(batch, self.time.column)
            latest = int(times[times <= limit].max(initial=BEGIN_OF_TIME))
        # The greatest timestamp, which some systems use for infinity, must not end the stream.
        latest = min(latest, FINITE_US)
        self._raise_split(split, latest - self.time.lateness_us)

    def catch_up(self, started_us: int) -> None:
        """The input of a run that ``started_us`` is read. Time between runs counts as idle."""
        timeout_us, self._is_caught_up = self.time.idle_timeout_us, True
        for split in self.splits:
            if timeout_us and started_us - self.rows_at_us.get(split, started_us) >= timeout_us:
                self._seen_at[split] = self._elapsed_us - timeout_us

    def advance(self, same: Collection[Report], others: Collection[Report]) -> None:
        """Update the watermark from the reports of this link's other workers and other links."""
        if active := self._active():
            self.advance_to(min(active.values()))
        elif min(self.splits.values(), default=END_OF_TIME) == END_OF_TIME:
            self.advance_to(END_OF_TIME)
        else:
            link = [self.report(), *same]
            self._follow(max(_followed(link), _followed([*link, *others])))

    def advance_to(self, watermark: int) -> None:
        """Raise the watermark, which never goes back."""
        if watermark > self.watermark:
            self.watermark, self._advanced_at = watermark, self._elapsed_us

    def report(self) -> Report:
        """The progress to broadcast."""
        known = [split_time for split_time in self.splits.values() if split_time < END_OF_TIME]
        active = self.watermark < END_OF_TIME and bool(self._active())
        advancing = active and self._elapsed_us - self._advanced_at < STALLED_US
        highest = max(known, default=BEGIN_OF_TIME)
        return Report(self.watermark, highest, self.time.lateness_us, active, advancing)

    def is_ahead(self, others: Collection[Report]) -> bool:
        """Whether too many rows are waiting in state for other sources to catch up."""
        if not self._ahead or self._ahead[-1][1] < self._rows:
            self._ahead.append((self.watermark + self.time.lateness_us, self._rows))
        slowest = min((report.frontier for report in others if report.advancing), default=None)
        while self._ahead and (slowest is None or self._ahead[0][0] <= slowest):
            self._rows_caught_up = self._ahead.popleft()[1]
        return self._rows - self._rows_caught_up >= AHEAD_ROWS_MAX

    def warn_if_held(self, peers: Collection[Report]) -> None:
        """Name the split that holds the watermark back, if it has long had no rows.

        A scheduled run may be too short for that, so it names one that had none during the run.
        """
        active = self._active()
        if self.time.idle_timeout_us is not None or not active:
            return
        split = min(active, key=active.__getitem__)
        quiet_us = self._elapsed_us - self._seen_at[split]
        is_quiet_run = self._is_caught_up and split not in self._read
        if (
            (quiet_us >= HELD_WARNING_US or is_quiet_run)
            and all(self.watermark <= report.watermark for report in peers)
            and any(self.watermark < report.highest for report in (self.report(), *peers))
            and self._may_warn("held")
        ):
            _log.warning(
                "the watermark is held back by %s: no rows %s, so windows, joins and steps in "
                "event-time order are waiting. Set event_time(idle_timeout=) to skip idle splits",
                self._describe(split),
                "in this run" if is_quiet_run else f"for {quiet_us // 10**6} s",
            )

    def _raise_split(self, split: str, watermark: int) -> None:
        self.splits[split] = max(self.splits[split], watermark)

    def _follow(self, watermark: int) -> None:
        """Take the watermark of others, because every split of this worker is idle."""
        self.advance_to(watermark)

    def _active(self) -> dict[str, int]:
        timeout = self.time.idle_timeout_us or END_OF_TIME
        return {
            split: watermark
            for split, watermark in self.splits.items()
            if watermark < END_OF_TIME and self._elapsed_us - self._seen_at[split] < timeout
        }

    def _warn_of_future(self, split: str, latest: int) -> None:
        if self._may_warn("future"):
            _log.warning(
                "column %r of %s has the future timestamp %s: it is beyond max_future and does not "
                "advance the watermark",
                self.time.column,
                self._describe(split),
                format_time(latest),
            )

    def _may_warn(self, kind: str) -> bool:
        last = self._warned_at.get(kind)
        if last is not None and self._elapsed_us - last < WARNING_INTERVAL_US:
            return False
        self._warned_at[kind] = self._elapsed_us
        return True


def _followed(reports: Collection[Report]) -> int:
    """The watermark for an idle worker: the slowest active one, or the highest if all are idle."""
    active = [report.watermark for report in reports if report.active]
    return min(active) if active else max(report.highest for report in reports)


def format_time(micros: int) -> str:
    """A time for messages; unlike ``datetime``, this handles any year."""
    return "none yet" if micros == BEGIN_OF_TIME else f"{np.datetime64(micros // 10**6, 's')}Z"
