"""One stage on one worker, without I/O: rows and watermarks in, rows for each output out."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import TypeAlias

import pyarrow as pa

from laminar.errors import SchemaError
from laminar.flow.execution_plan import Branch, Link, Plan, Stage
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import BEGIN_OF_TIME, Batches, Keep, Operator
from laminar.flow.operators.fold_operators import AtEnd, Running
from laminar.flow.operators.grouping import canonical_keys, integers, plain
from laminar.flow.operators.join_operator import AsofJoin, IntervalJoin
from laminar.flow.operators.panes import PaneWindows
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.operators.sessions import Sessions
from laminar.flow.operators.windows import ROWS, TopWindows, Windows
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.watermarks import format_time
from laminar.flow.steps import Fold, Join, Session, Window
from laminar.io.nested import is_bytes, is_text
from laminar.state.keyed_state import KeyedState

Emitted: TypeAlias = Iterator[tuple[Branch, pa.RecordBatch]]

Restore: TypeAlias = Callable[[str, KeyedState], KeyedState]
"""Given a name and an empty state, returns the state of that name in the checkpoint."""

_log = logging.getLogger(__name__)


class StageCore:
    """Runs the operator and the stateless operations of ``stage``. Results are lazy."""

    def __init__(
        self, stage: Stage, watermarks: dict[str, int], restore: Restore, counts: Counter[str]
    ) -> None:
        """``watermarks`` are the restored ones, by link. Late rows are added to ``counts``."""
        self.stage = stage
        self.states: dict[str, KeyedState] = {}
        """What to include in checkpoints, by name."""
        self._restore = restore
        self._counts = counts
        self._watermarks = {link.name: BEGIN_OF_TIME for link in stage.inputs}
        """Those received in this epoch. A restored one must not fire the operator, because the
        rows that an unaligned barrier overtook are still to come."""
        self._fired_at = BEGIN_OF_TIME
        self._links_by_side = Counter(link.side for link in stage.inputs)
        self._union_schemas: dict[int, pa.Schema] = {}
        self._next_late_warning = 1
        restored = min(watermarks[link.name] for link in stage.inputs)
        self.operator = _operator_of(stage.operator, restored, self._keep)
        if isinstance(self.operator, PaneWindows):
            self.operator.ranking = stage.window_ranking

    @property
    def output_watermark(self) -> int:
        """A lower bound on the event time of future output."""
        return max(BEGIN_OF_TIME, self.operator.output_watermark)

    def process(self, link: Link, batch: pa.RecordBatch) -> Emitted:
        """Process rows that arrived on ``link``."""
        if not batch.num_rows:
            return
        if self._links_by_side[link.side] > 1:
            batch = self._unify(link.side, plain(batch))
        yield from self._emit(self.operator.process(link.side, canonical_keys(batch, link.columns)))
        while self.operator.late:
            late = self.operator.late.pop()
            self._count_late(late, dropped=link.side not in self.stage.late)
            if link.side in self.stage.late:
                yield self.stage.late[link.side], late

    def advance(self, link: Link, watermark: int) -> bool:
        """Record the watermark of ``link``; returns whether to call :meth:`fire`."""
        self._watermarks[link.name] = max(watermark, self._watermarks[link.name])
        return min(self._watermarks.values()) >= max(self._fired_at + 1, self.operator.watermark)

    def fire(self) -> Emitted:
        """Emit what the watermark has completed."""
        self._fired_at = self.operator.watermark = min(self._watermarks.values())
        yield from self._emit(self.operator.fire())

    def _emit(self, batches: Batches) -> Emitted:
        for batch in batches:
            evaluation = Evaluation(batch)
            for branch in self.stage.outputs:
                if (result := evaluation.after(branch.operations)) is not None:
                    yield branch, result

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

    def _count_late(self, late: pa.RecordBatch, *, dropped: bool) -> None:
        combined = isinstance(self.stage.operator, Fold) and self.stage.operator.combined
        self._counts["late"] += int(integers(late[ROWS]).sum()) if combined else late.num_rows
        if dropped and self._counts["late"] >= self._next_late_warning:
            self._next_late_warning = 10 * self._counts["late"]
            _log.warning(
                "this worker has dropped %d late rows, without a timestamp or behind the watermark "
                "(%s): raise event_time(lateness=), keep them with late=, or set max_future= if "
                "the watermark is in the future",
                self._counts["late"],
                format_time(self.operator.watermark),
            )

    def _keep(self, name: str, by: Sequence[str]) -> KeyedState:
        name = f"{self.stage.name}-{name}"
        empty = KeyedState(by, placed_by=self.stage.inputs[0].columns)
        self.states[name] = self._restore(name, empty)
        return self.states[name]


def restore_stages(
    plan: Plan, saved: SavedPositions, restore: Restore, counts: Counter[str]
) -> list[StageCore]:
    """One worker's stages as they were at the checkpoint."""
    watermarks, cores = dict(saved.watermarks), []
    for stage in plan.stages:
        core = StageCore(stage, watermarks, restore, counts)
        # Windows that an inexact watermark has closed may not have been emitted yet, and must not
        # be late downstream.
        pending = not saved.exact and isinstance(core.operator, Windows)
        watermark = BEGIN_OF_TIME if pending else core.output_watermark
        watermarks |= {branch.name: watermark for branch in stage.outputs if branch.sink is None}
        cores.append(core)
    return cores


class _PassThrough(Operator):
    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        return [batch]

    def fire(self) -> Batches:
        return ()


def _operator_of(operation: Fold | Join | None, watermark: int, keep: Keep) -> Operator:
    if operation is None:
        return _PassThrough(watermark)
    if isinstance(operation, Join):
        return (AsofJoin if operation.asof else IntervalJoin)(operation, watermark, keep)
    window, reduction = operation.window, operation.reduction
    if isinstance(window, Session):
        return Sessions(operation, window, watermark, keep)
    if not isinstance(window, Window):
        return (Running if window is None else AtEnd)(operation, watermark, keep)
    hopping = window.length_us > window.every_us
    if hopping and isinstance(reduction, Aggregates) and not reduction.distinct:
        return PaneWindows(operation, reduction, window, watermark, keep)
    if not hopping and isinstance(reduction, Ranking):
        return TopWindows(operation, window, watermark, keep)
    return Windows(operation, window, watermark, keep)
