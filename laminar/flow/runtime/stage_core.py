"""One stage on one worker, without I/O: rows and watermarks in, rows for each output out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TypeAlias

import pyarrow as pa

from laminar.errors import SchemaError
from laminar.flow.execution_plan import Branch, Link, Plan, Stage
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.fold_operators import AtEnd, Running
from laminar.flow.operators.grouping import canonical_keys, plain
from laminar.flow.operators.join_operator import AsofJoin, IntervalJoin
from laminar.flow.operators.panes import PaneWindows
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.operators.sessions import Sessions
from laminar.flow.operators.split_check import SPLIT, SplitCheck
from laminar.flow.operators.time_order import DUE, HELD, InTimeOrder, migrate_positions
from laminar.flow.operators.timers import TimerFold
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.operators.upserts import Upserts
from laminar.flow.operators.windows import AggregateWindows, TopWindows, Windows
from laminar.flow.runtime.final_watermark import decode_watermark, encode_watermark
from laminar.flow.runtime.late_rows import LatePolicy
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.stage_states import Restore, StageStates
from laminar.flow.steps import Fold, Join, Session, Upsert, Window
from laminar.io.nested import is_bytes, is_text

Emitted: TypeAlias = Iterator[tuple[Branch, pa.RecordBatch]]


class StageCore:
    """Runs the operator and the stateless operations of ``stage``. Results are lazy."""

    def __init__(
        self, stage: Stage, watermarks: dict[str, int], restore: Restore, counts: Counter[str]
    ) -> None:
        """``watermarks`` are the restored ones, by link. Late rows are added to ``counts``."""
        self.stage = stage
        self._watermarks = {link.name: BEGIN_OF_TIME for link in stage.inputs}
        """The watermarks received in this epoch, encoded. A restored one must not fire the
        operator, because the rows that an unaligned barrier overtook are still to come."""
        self._fired_at = self._highest = BEGIN_OF_TIME
        self._links_by_side = Counter(link.side for link in stage.inputs)
        self._union_schemas: dict[int, pa.Schema] = {}
        self._announced: set[str] = set()
        restored = min(watermarks[link.name] for link in stage.inputs)
        self._late = LatePolicy(stage, counts, restored)
        states = StageStates(stage, restore)
        self.states = states.by_name
        """What to include in checkpoints, by name."""
        self.operator = _operator_of(stage.operator, restored, states)
        if isinstance(self.operator, PaneWindows):
            self.operator.ranking = stage.window_ranking
        self._split_check: SplitCheck | None = None
        self._leftover: Batches = ()
        if not isinstance(fold := stage.operator, Fold):
            return
        if stage.follows_source:
            self._split_check = SplitCheck(fold, stage.inputs[0].columns, stage.description, states)
        if fold.sorts_rows and fold.time is not None:
            self.operator = InTimeOrder(self.operator, fold.time, states)
        else:
            held = states.leftover(HELD, DUE)
            migrate_positions(held, fold.time)
            self._leftover = held.pop_sorted(END_OF_TIME, DUE)

    @property
    def output_watermark(self) -> int:
        """The encoded lower bound on the event time of future output."""
        highest = self.operator.output_at(self._highest)
        return encode_watermark(self.operator.output_watermark, highest)

    def start(self) -> Emitted:
        """Process the restored rows that waited for a watermark, if the step no longer does."""
        for rows in self._leftover:
            yield from self._emit(self.operator.process(0, rows.drop_columns([DUE])))

    def process(self, link: Link, batch: pa.RecordBatch) -> Emitted:
        """Process rows that arrived on ``link``, or only their columns."""
        if batch.schema.get_field_index(SPLIT) >= 0:
            if self._split_check is not None:  # restored rows may be from before a change
                self._split_check.check(batch)
            batch = batch.drop_columns([SPLIT])
        if self._links_by_side[link.side] > 1:
            batch = self._unify(link.side, plain(batch))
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
        yield from self._emit(self.operator.fire())

    def _emit(self, batches: Batches, side: int = 0) -> Emitted:
        for batch in batches:
            evaluation = Evaluation(batch)
            for branch in self.stage.outputs:
                if (result := evaluation.after(branch.operations)) is not None:
                    yield from self._send(branch, result)
        while self.operator.late:
            late = self.operator.late.pop(0)
            self._late.apply(late, side, self.operator.watermark)
            if side in self.stage.late:
                yield self.stage.late[side], late.rows

    def _send(self, branch: Branch, batch: pa.RecordBatch) -> Emitted:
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
                f"the streams of a union have different columns, {pa.struct(expected)} and "
                f"{pa.struct(batch.schema)}: select and cast them in a map() first"
            )
        return batch


def restore_stages(
    plan: Plan, saved: SavedPositions, restore: Restore, counts: Counter[str]
) -> list[StageCore]:
    """One worker's stages as they were at the checkpoint."""
    watermarks, cores = dict(saved.watermarks), []
    for stage in plan.stages:
        core = StageCore(stage, watermarks, restore, counts)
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
    if operation is None:
        return _PassThrough(watermark)
    if isinstance(operation, Join):
        return (AsofJoin if operation.asof else IntervalJoin)(operation, watermark, states)
    window, reduction = operation.window, operation.reduction
    if isinstance(reduction, Upsert):
        return Upserts(operation, reduction.changes, watermark, states)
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
