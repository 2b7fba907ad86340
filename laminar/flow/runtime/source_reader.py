"""One worker's share of a source: turns what it reads into rows, positions and watermarks. Pure."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.sources import Backlog, FixedSource, GrowingSource, Item
from laminar.flow.execution_plan import Branch, Plan, SourceStage
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.operators.split_check import with_split
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime.final_watermark import encode_watermark
from laminar.flow.runtime.folder_clock import SHARE, FolderClock, event_times_of, folder_branches
from laminar.flow.runtime.source_positions import (
    AT,
    SavedPositions,
    rows_at_field,
    sent_entry,
    time_field,
)
from laminar.flow.runtime.watermarks import Clock, Phase, Report, Reports, format_time
from laminar.flow.steps import EventTime, Fold
from laminar.state.snapshot import Json

BACKLOG_ROWS: Final = 32_768
BACKLOG_WATERMARK_INTERVAL_US: Final = 200_000
"""After batches of :data:`BACKLOG_ROWS` or more, watermarks are sent only this often, because
closing many windows at once is cheaper."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Turn:
    """What to send, by link, in the same checkpoint as ``positions``."""

    batches: list[tuple[str, pa.RecordBatch]] = field(default_factory=list)
    watermarks: dict[str, int] = field(default_factory=dict)
    """Encoded for sending."""
    positions: dict[str, Json] = field(default_factory=dict)
    rows: int = 0
    """The number of rows read, before any function."""


def initial_reports(plan: Plan, workers: int) -> Reports:
    """The reports to assume until each worker has sent its own."""
    return {name: [Report()] * workers for name, group in plan.time_groups().items() if group}


class SourceReader:
    """Applies the stateless operations of a source stage and generates its watermarks.

    It writes this worker's entries of ``reports``; the caller keeps the others up to date.
    """

    def __init__(
        self,
        plan: Plan,
        stage: SourceStage,
        saved: SavedPositions,
        reports: Reports,
        worker: int,
        workers: int,
    ) -> None:
        self.stage = stage
        self._reports, self._groups = reports, plan.time_groups()
        self._worker, self._workers = worker, workers
        self._has_one_reader = stage.source.ordered and plan.has_one_reader(stage)
        known = saved.splits(stage)
        entries = {split: known.get(split, {}) for split in self._share(known)}
        self.positions: dict[str, Json] = {split: entry.get(AT) for split, entry in entries.items()}
        """The position of each split that this worker reads."""
        self.sent: dict[str, int] = {}
        """The latest watermark of each link."""
        self.ended = False
        self.stops_early = plan.available_now and not isinstance(stage.source, FixedSource)
        """Whether the end of this run's input is not the end of the stream."""
        self.is_caught_up = False
        self._phases: dict[str, Phase] = {}
        self._started_us = plan.submitted_us
        self._folder_links = {branch.name: branch for branch in folder_branches(plan, stage)}
        self.event_times = event_times_of(self._folder_links.values())
        self._deferred_us = 0
        self._backlog: set[str] = set()
        self._restored = [split for split in entries if split in known]
        self._clocks: dict[str, Clock] = {}
        self._highest = saved.highest
        self._announced: set[str] = set()
        consumers = plan.consumers(stage)
        self._sorted = {name for name, consumer in consumers.items() if consumer.sorts_rows}
        self._followers = {}
        """By link, the stages that rely on each key staying in one split."""
        if not stage.source.ordered:
            self._followers = {name: to for name, to in consumers.items() if to.follows_source}
        initial_splits = getattr(stage.source, "initial_splits", stage.source.splits)
        self._known_splits = {*initial_splits(), *known} if self._followers else set()
        for split in self.positions:
            self._check_not_added(split)
        self._is_bounded = not (getattr(stage.source, "endless", True) or self.stops_early)
        for branch in stage.outputs:
            if branch.event_time is not None:
                self._add_clock(branch, branch.event_time, entries, saved)
                self._restore_activity(branch, entries)

    @property
    def watermark(self) -> int:
        """The lowest one sent on a link with event time; :data:`END_OF_TIME` if there is none."""
        sent = (self.sent.get(name, BEGIN_OF_TIME) for name in self._clocks)
        return min(sent, default=END_OF_TIME)

    def start(self) -> Turn:
        """The restored watermarks, which must be sent before the first barrier."""
        return self._complete(Turn(), self._restored)

    def take(self, item: Item | None, now_us: int, elapsed_us: int) -> Turn:
        """Process the result of polling the source for ``elapsed_us``."""
        if item is not None:
            self._backlog.discard(self._clock_split(item[0]))
        for clock in self._clocks.values():
            clock.tick(elapsed_us, self._backlog)
            if isinstance(clock, FolderClock):
                clock.observe(item, now_us)
            if clock.time.processing and clock.watermark < END_OF_TIME:
                now_us = max(now_us, clock.watermark)  # the wall clock can go back
        turn, changed = Turn(), []
        if item is not None:
            source = self.stage.source
            if item[0] not in self.positions and not isinstance(source, GrowingSource):
                # A recovery would not restore its position, and would repeat its rows.
                raise InputError(
                    f"the {source.kind} source yielded the unplanned split {item[0]!r}. A source "
                    "that wraps another must also delegate parent(), describe() and resumed()"
                )
            self._check_not_added(item[0])
            split, self.positions[split], batch = item
            turn = Turn(self._evaluate(split, batch, now_us), rows=batch.num_rows)
            if isinstance(item, Backlog):
                self._backlog.add(self._clock_split(split))
            shared_time = self.stage.source.ordered and self._clocks
            changed = list(self.positions) if shared_time else [split]
        self._advance_clocks(now_us)
        self._deferred_us += elapsed_us
        is_due = self._deferred_us >= BACKLOG_WATERMARK_INTERVAL_US
        # Nothing is sent during a pause, so the receiver would lack the watermark until its end.
        defer = turn.rows >= BACKLOG_ROWS and not is_due and not self.should_pause()
        if not defer:
            self._deferred_us = 0
        return self._complete(turn, changed, defer=defer)

    def advance_to(self, watermark: int) -> Turn:
        """Raise all watermarks; :data:`END_OF_TIME` when the source has ended."""
        self.ended = watermark == END_OF_TIME
        for clock in self._clocks.values():
            clock.advance_to(watermark)
        return self._complete(Turn(), list(self.positions) if self.ended else [])

    def catch_up(self) -> Turn:
        """This worker has read its share of a scheduled run. Keep calling :meth:`take`."""
        self.is_caught_up = True
        self._backlog.clear()
        for clock in self._clocks.values():
            clock.catch_up(self._started_us)
        return self._complete(Turn(), list(self.positions))

    @property
    def is_settled(self) -> bool:
        """Whether the next :meth:`take` gives the last watermarks of a scheduled run."""
        phases = (report.phase for report in self._reports_of(self._reports))
        return all(phase == Phase.SETTLED for phase in phases)

    def should_pause(self) -> bool:
        """Whether to wait for a source or a worker that is behind in event time."""
        ahead = [clock.is_ahead(self._awaited(name)) for name, clock in self._clocks.items()]
        if any(ahead):  # nobody waits for a paused source, which rules out a deadlock
            for name in self._clocks.keys() & self._reports.keys():
                reports = self._reports[name]
                reports[self._worker] = reports[self._worker]._replace(advancing=False)
        return any(ahead)

    def _advance_clocks(self, now_us: int) -> None:
        for name, clock in self._clocks.items():
            same = self._peer_reports(name)
            if self.is_caught_up:
                is_last = all(peer.phase != Phase.READING for peer in same)
                self._phases[name] = Phase.SETTLED if is_last else Phase.CAUGHT_UP
            if clock.time.processing:
                clock.advance_to(now_us)
                continue
            if self._is_bounded:
                continue  # any unread row may be the earliest, so the watermark waits for the end
            others = self._reports_of(self._groups[name] - {name})
            clock.advance(same, others)
            if self._groups[name]:
                clock.warn_if_held([*same, *others])

    def _awaited(self, link: str) -> list[Report]:
        """The reports of those for whom the rows of ``link`` wait in the receiver's state."""
        reports = self._reports_of(self._groups[link] - self._clocks.keys())
        if link in self._sorted:
            reports += self._peer_reports(link)
        return reports

    def _peer_reports(self, link: str) -> list[Report]:
        return [report for n, report in enumerate(self._reports.get(link, ())) if n != self._worker]

    def _check_not_added(self, split: str) -> None:
        """A new split moves keys, whose earlier rows may still be unread in another one."""
        for stage in self._followers.values():
            if split not in self._known_splits and isinstance(stage.operator, Fold):
                raise InputError(
                    f"{self._describe(split)} is new, so keys may have moved to it, and "
                    f"{stage.description} cannot tell the order of their rows: "
                    f"{stage.operator.order_remedies}"
                )

    def _share(self, checkpointed: Iterable[str]) -> list[str]:
        source = self.stage.source
        planned = source.splits()
        readers = 1 if self._has_one_reader else self._workers
        own = list(planned[self._worker :: readers]) if self._worker < readers else []
        if isinstance(source, GrowingSource):
            added = sorted(set(checkpointed) - set(planned))
            own += [split for split in added if source.parent(split) in own]
        return own

    def _add_clock(
        self, branch: Branch, time: EventTime, entries: Mapping[str, Json], saved: SavedPositions
    ) -> None:
        floor = saved.watermarks[branch.name]
        can_grow = isinstance(self.stage.source, GrowingSource)
        times = {}
        for split, entry in entries.items():
            watermark = entry.get(time_field(branch), BEGIN_OF_TIME)
            is_reopened = can_grow and watermark == END_OF_TIME  # it may have new rows
            times[split] = floor if is_reopened or saved.too_far(branch, watermark) else watermark
        kind = Clock
        if branch.name in self._folder_links and times:  # its backlog protects the unread rows
            unfinished = (watermark for watermark in times.values() if watermark < END_OF_TIME)
            kind, times = FolderClock, {SHARE: max(unfinished, default=floor)}
        elif self.stage.source.ordered and times:
            times = {SHARE: min(times.values())}
        self._clocks[branch.name] = kind(time, times, floor, self._describe)
        if branch.name in saved.discarded and self._worker == 0:
            _log.warning(
                "reset the watermark of %r, which was %s and beyond max_future. Windows that it "
                "closed early are emitted again with the rows that arrive from now on",
                time.column,
                format_time(saved.discarded[branch.name]),
            )

    def _restore_activity(self, branch: Branch, entries: Mapping[str, Json]) -> None:
        rows_at_us = self._clocks[branch.name].rows_at_us
        for split, entry in entries.items():
            saved_us = entry.get(rows_at_field(branch), self._started_us)
            name = self._clock_split(split)
            rows_at_us[name] = max(saved_us, rows_at_us.get(name, saved_us))

    def _evaluate(
        self, split: str, batch: pa.RecordBatch, now_us: int
    ) -> list[tuple[str, pa.RecordBatch]]:
        evaluation, batches = Evaluation(batch, now_us), []
        for branch in self.stage.outputs:
            if clock := self._clocks.get(branch.name):
                timed = evaluation.after(branch.up_to_event_time)
                clock.see(self._clock_split(split), timed, now_us)
            if (result := evaluation.after(branch.operations)) is None:
                continue
            if branch.name in self._followers and len(self._known_splits) > 1:
                result = with_split(result, split)
            if branch.name not in self._announced:  # also to the workers that get none of the rows
                self._announced.add(branch.name)
                batches.append((branch.name, result.slice(0, 0)))
            batches.append((branch.name, result))
        return batches

    def _complete(self, turn: Turn, splits: Sequence[str], *, defer: bool = False) -> Turn:
        """Add the entries of ``splits`` and the watermarks that have advanced."""
        entries = {split: {AT: self.positions[split]} for split in splits}
        for branch in self.stage.outputs:
            watermark = END_OF_TIME if self.ended else BEGIN_OF_TIME
            highest = self._highest[branch.name]
            if clock := self._clocks.get(branch.name):
                for split, entry in entries.items():
                    known = clock.splits[self._clock_split(split)]
                    entry[time_field(branch)] = END_OF_TIME if self.ended else known
                    if self.stops_early and clock.time.idle_timeout_us is not None:
                        rows_at_us = clock.rows_at_us.get(self._clock_split(split))
                        entry[rows_at_field(branch)] = rows_at_us or self._started_us
                watermark, report = clock.watermark, clock.report()
                highest = max(highest, report.highest)
                if watermark == END_OF_TIME:
                    report = report._replace(phase=Phase.SETTLED)
                elif branch.name in self._phases:
                    report = report._replace(phase=self._phases[branch.name], advancing=False)
                if branch.name in self._reports:
                    self._reports[branch.name][self._worker] = report
            if not defer and watermark != self.sent.get(branch.name):
                self.sent[branch.name] = watermark
                turn.watermarks[branch.name] = encode_watermark(watermark, highest)
                turn.positions |= sent_entry(
                    branch, self._worker, self._workers, watermark, highest
                )
        for split, entry in entries.items():
            turn.positions[f"{self.stage.name}/{split}"] = entry
        return turn

    def _reports_of(self, links: Iterable[str]) -> list[Report]:
        return [report for name in links for report in self._reports[name]]

    def _clock_split(self, split: str) -> str:
        """A worker reads the splits of an ordered source in time order, so they count as one."""
        return SHARE if self.stage.source.ordered else split

    def _describe(self, split: str) -> str:
        source = self.stage.source
        name = f"source {self.stage.name} ({source.kind})"
        if source.ordered:
            return f"the share of {name} on worker {self._worker + 1} of {self._workers}"
        if isinstance(source, GrowingSource):
            return source.describe(split)
        return f"split {split!r} of {name}"
