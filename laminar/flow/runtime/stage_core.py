"""One stage on one worker, without I/O: rows and watermarks in, rows for each output out."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.errors import SchemaError
from laminar.flow.execution_plan import Branch, Link, Plan, Stage
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.fold_operators import AtEnd, Running
from laminar.flow.operators.grouping import canonical_keys, integers, plain
from laminar.flow.operators.join_operator import AsofJoin, IntervalJoin
from laminar.flow.operators.panes import PaneWindows
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.operators.sessions import Sessions
from laminar.flow.operators.time_order import POSITION, InTimeOrder
from laminar.flow.operators.timers import TimerFold
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.operators.windows import ROWS, AggregateWindows, TopWindows, Windows
from laminar.flow.runtime.final_watermark import decode_watermark, encode_watermark
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.stage_states import Restore, StageStates
from laminar.flow.runtime.watermarks import Report, Reports, format_time, is_stalled
from laminar.flow.steps import Deduplicate, Fold, Join, Session, Upsert, Window
from laminar.io.nested import is_bytes, is_text
from laminar.io.schema import without

Emitted: TypeAlias = Iterator[tuple[Branch, pa.RecordBatch]]

SCHEDULED_HELD_BYTES_MAX: Final = 64 << 20
"""In a scheduled run, so many rows wait for its end instead of passing a split that has none."""

_log = logging.getLogger(__name__)


class StageCore:
    """Runs the operator and the stateless operations of ``stage``. Results are lazy."""

    def __init__(
        self, stage: Stage, watermarks: dict[str, int], restore: Restore, counts: Counter[str]
    ) -> None:
        """``watermarks`` are the restored ones, by link. Late rows are added to ``counts``."""
        self.stage = stage
        self.reports: list[list[Report]] = []
        """The progress of the source links that feed the stage, by worker."""
        self.is_scheduled = False
        self._counts = counts
        self._watermarks = {link.name: BEGIN_OF_TIME for link in stage.inputs}
        """The watermarks received in this epoch, encoded. A restored one must not fire the
        operator, because the rows that an unaligned barrier overtook are still to come."""
        self._fired_at = self._highest = BEGIN_OF_TIME
        self._links_by_side = Counter(link.side for link in stage.inputs)
        self._union_schemas: dict[int, pa.Schema] = {}
        self._announced: set[str] = set()
        self._next_late_warning = 1
        restored = min(watermarks[link.name] for link in stage.inputs)
        states = StageStates(stage, restore)
        self.states = states.by_name
        """What to include in checkpoints, by name."""
        self.operator = _operator_of(stage.operator, restored, states)
        if isinstance(self.operator, PaneWindows):
            self.operator.ranking = stage.window_ranking
        if stage.order is not None:
            self.operator = InTimeOrder(self.operator, stage.order, states)
        self._emitted_to = self.operator.emitted_to

    @property
    def output_watermark(self) -> int:
        """The encoded lower bound on the event time of future output."""
        highest = self.operator.output_at(self._highest)
        return encode_watermark(self.operator.output_watermark, highest)

    def process(self, link: Link, batch: pa.RecordBatch) -> Emitted:
        """Process rows that arrived on ``link``, or only their columns."""
        if self._links_by_side[link.side] > 1:
            batch = self._unify(link.side, plain(batch))
        self._update_stalled()
        batches = self.operator.process(link.side, canonical_keys(batch, link.columns))
        yield from self._emit(batches, link.side)

    def advance(self, link: Link, watermark: int) -> bool:
        """Record the encoded watermark of ``link``; returns whether to call :meth:`fire`."""
        self._watermarks[link.name] = max(watermark, self._watermarks[link.name])
        watermark, _ = decode_watermark(min(self._watermarks.values()))
        return watermark >= max(self._fired_at + 1, self.operator.watermark)

    def fire(self) -> Emitted:
        """Emit what the watermark has completed."""
        self._fired_at, self._highest = decode_watermark(min(self._watermarks.values()))
        timer = isinstance(self.stage.operator, Fold) and self.stage.operator.timer
        if timer and self._fired_at == END_OF_TIME and self._highest > self.operator.watermark:
            self.operator.watermark = self._highest
            yield from self._emit(self.operator.fire())
        self.operator.watermark = self._fired_at
        self._update_stalled()
        yield from self._emit(self.operator.fire())
        self._emitted_to = self.operator.emitted_to

    def should_release(self) -> bool:
        """Whether to call :meth:`release`, because rows are waiting for a split that has none."""
        self._update_stalled()
        held = self.operator
        return isinstance(held, InTimeOrder) and held.stalled and held.holds_rows

    def release(self) -> Emitted:
        """Process the rows that are waiting."""
        if isinstance(self.operator, InTimeOrder):
            yield from self._emit(self.operator.release())

    def release_all(self) -> Emitted:
        """Process the rows that wait for other splits, which have no more rows in this run."""
        if isinstance(self.operator, InTimeOrder) and self.reports and self.operator.holds_rows:
            self.operator.stalled = True
            yield from self.release()

    def _update_stalled(self) -> None:
        if isinstance(self.operator, InTimeOrder):
            stalled = is_stalled([report for link in self.reports for report in link])
            if stalled and self.is_scheduled:
                stalled = self.operator.held_bytes > SCHEDULED_HELD_BYTES_MAX
            self.operator.stalled = stalled

    def _emit(self, batches: Batches, side: int = 0) -> Emitted:
        for batch in batches:
            evaluation = Evaluation(batch)
            for branch in self.stage.outputs:
                if (result := evaluation.after(branch.operations)) is not None:
                    yield from self._send(branch, result)
        while self.operator.late:
            late = self.operator.late.pop(0)
            self._count_late(late, dropped=side not in self.stage.late)
            if side in self.stage.late:
                yield self.stage.late[side], late

    def _send(self, branch: Branch, batch: pa.RecordBatch) -> Emitted:
        if branch.order is not None:
            after = self.operator.emitted_to
            ordered = isinstance(self.stage.reduction, Deduplicate)
            batch = branch.order.stamp(batch, self._emitted_to, after, ordered=ordered)
        if branch.sink is None and branch.name not in self._announced:
            self._announced.add(branch.name)
            yield branch, batch.slice(0, 0)  # also to the workers that get none of the rows
        yield branch, batch

    def _unify(self, side: int, batch: pa.RecordBatch) -> pa.RecordBatch:
        # pyarrow, polars and pandas each have their own layout; all workers must choose the same.
        for index, field in enumerate(batch.schema):
            if is_text(field.type) or is_bytes(field.type):
                kind = pa.string() if is_text(field.type) else pa.binary()
                batch = batch.set_column(index, field.name, batch.column(index).cast(kind))
        expected = self._union_schemas.setdefault(side, batch.schema)
        if batch.schema != expected:
            raise SchemaError(
                f"the streams of a union have different columns, {_columns(expected)} and "
                f"{_columns(batch.schema)}: select and cast them in a map() first"
            )
        return batch

    def _count_late(self, late: pa.RecordBatch, *, dropped: bool) -> None:
        combined = isinstance(self.stage.operator, Fold) and self.stage.operator.combined
        self._counts["late"] += int(integers(late[ROWS]).sum()) if combined else late.num_rows
        if dropped and self._counts["late"] >= self._next_late_warning:
            self._next_late_warning = 10 * self._counts["late"]
            is_asof = isinstance(self.operator, AsofJoin)
            _log.warning(
                "this worker has dropped %d late rows, without a timestamp or behind the watermark "
                "(%s): order the input by time (files are read by name), raise "
                "event_time(lateness=), keep them with late=, or set max_future= if the watermark "
                "is in the future%s",
                self._counts["late"],
                format_time(self.operator.watermark),
                ". A late version still applies to later rows" if is_asof else "",
            )


def _columns(schema: pa.Schema) -> pa.DataType:
    return pa.struct(without(schema, [POSITION]))


def restore_stages(
    plan: Plan, saved: SavedPositions, restore: Restore, counts: Counter[str], reports: Reports
) -> list[StageCore]:
    """One worker's stages as they were at the checkpoint."""
    watermarks, origins, cores = dict(saved.watermarks), plan.origins(), []
    for stage in plan.stages:
        core = StageCore(stage, watermarks, restore, counts)
        core.is_scheduled = plan.available_now
        if stage.order is not None and not stage.order.sorts:
            sources = [name for link in stage.inputs for name in origins[link.name]]
            core.reports = [reports[name] for name in sources]
            is_direct = all(link.name in sources for link in stage.inputs)
            if is_direct and plan.is_committed and isinstance(core.operator, InTimeOrder):
                core.operator.assume_released(saved.farthest(sources))
        # Windows that an inexact watermark has closed may not have been emitted yet, and must not
        # be late downstream.
        pending = not saved.exact and isinstance(getattr(stage.operator, "window", None), Window)
        watermark = BEGIN_OF_TIME if pending else core.operator.output_watermark
        watermarks |= dict.fromkeys(stage.output_links, watermark)
        cores.append(core)
    return cores


class _PassThrough(Operator):
    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        return [batch]

    def fire(self) -> Batches:
        return ()


def _operator_of(operation: Fold | Join | None, watermark: int, states: States) -> Operator:
    if operation is None or isinstance(getattr(operation, "reduction", None), Upsert):
        return _PassThrough(watermark)
    if isinstance(operation, Join):
        return (AsofJoin if operation.asof else IntervalJoin)(operation, watermark, states)
    window, reduction = operation.window, operation.reduction
    if isinstance(window, Session):
        return Sessions(operation, window, watermark, states)
    if operation.timer is not None:
        return TimerFold(operation, operation.timer, watermark, states)
    if not isinstance(window, Window):
        return (Running if window is None else AtEnd)(operation, watermark, states)
    hopping = window.length_us > window.every_us
    if hopping and isinstance(reduction, Aggregates) and not reduction.distinct:
        return PaneWindows(operation, reduction, window, watermark, states)
    if isinstance(reduction, Aggregates) and operation.combined:
        return AggregateWindows(operation, reduction, window, watermark, states)
    if not hopping and isinstance(reduction, Ranking):
        return TopWindows(operation, window, watermark, states)
    return Windows(operation, window, watermark, states)
