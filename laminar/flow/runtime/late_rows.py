"""What a stage does with the rows that its operator reports as late. Pure."""

from __future__ import annotations

import logging
from collections import Counter

from laminar.errors import InputError
from laminar.flow.execution_plan import Stage
from laminar.flow.operators.base import LateRows
from laminar.flow.operators.grouping import integers
from laminar.flow.operators.windows import ROWS
from laminar.flow.runtime.watermarks import format_time
from laminar.flow.steps import DROP, Fold, Join, Session, Window

_log = logging.getLogger(__name__)


class LatePolicy:
    """Counts the late rows of ``stage``, and fails the job unless it says where they go."""

    def __init__(self, stage: Stage, counts: Counter[str], restored: int) -> None:
        """``restored`` is the watermark of the checkpoint that the job resumes from."""
        self._stage, self._restored = stage, restored
        self._counts = counts
        self._next_warning = 1

    def apply(self, late: LateRows, side: int, watermark: int) -> None:
        """Raises :class:`~laminar.errors.InputError` if the input ``side`` has no ``late=``."""
        operator = self._stage.operator
        if operator is None or operator.late[side] is None:
            raise InputError(self._explanation(late, side, watermark))
        is_combined = isinstance(operator, Fold) and operator.combined
        rows = int(integers(late.rows[ROWS]).sum()) if is_combined else late.rows.num_rows
        self._counts["late"] += rows
        if operator.late[side] == DROP and self._counts["late"] >= self._next_warning:
            self._next_warning = 10 * self._counts["late"]
            _log.warning(
                'this worker has dropped %d late rows under late="drop": they have no timestamp, '
                "or are behind the watermark (%s)",
                self._counts["late"],
                format_time(watermark),
            )

    def _explanation(self, late: LateRows, side: int, watermark: int) -> str:
        operator, step = self._stage.operator, self._stage.description
        method, column, sink = "fold()", getattr(operator, "time", None), "flow.parquet(…)"
        if isinstance(operator, Join):
            method, column = "the join", (operator.times or ("", ""))[side]
            sink = "(left_sink, right_sink)"
        elif isinstance(operator, Fold):
            method = _method_with_late(operator)
        options = f'pass late={sink} to {method} to keep such rows aside, or late="drop"'
        if late.earliest is None:
            return (
                f"{step} got a row without a finite timestamp in {column!r}, which counts as "
                f"late: fill or filter such rows before event_time(), or {options}"
            )
        needed_s = -(-(self._stage.lateness_us + late.behind_us) // 10**6)
        where = "in the window of" if getattr(operator, "combined", False) else "of"
        remedy = f"Set that, and if a checkpoint has kept the watermark, also {options}"
        if watermark == self._restored:
            remedy = f"It cannot lower this watermark, which a checkpoint has kept: {options}"
        return (
            f"{step} got a late row {where} {format_time(late.earliest)}, when the watermark of "
            f"{column!r} was {format_time(watermark)}. event_time(lateness={needed_s}) would have "
            f"sufficed. {remedy}. If a wrong timestamp has moved the watermark, filter such rows "
            "and start over; event_time(max_future=) resets a watermark that is in the future"
        )


def _method_with_late(fold: Fold) -> str:
    if isinstance(fold.window, Window | Session):
        return "window()" if isinstance(fold.window, Window) else "session()"
    return "ttl()" if fold.ttl else f"{fold.method}()"
