"""The state of one stage: restores it by name, and lists it for checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias, TypeVar

import numpy as np

from laminar.flow.execution_plan import Stage
from laminar.flow.operators.evolution import EvolvingState
from laminar.flow.operators.grouping import integers, plain
from laminar.flow.operators.row_buffer import HeldRows, RowBuffer
from laminar.partition.gather import gather_rows

State: TypeAlias = EvolvingState | RowBuffer
AnyState = TypeVar("AnyState", bound=State)

_NUMBER: Final = "#"


class Restore(Protocol):
    """Given a name and an empty state, returns the state of that name in the checkpoint."""

    def __call__(self, name: str, empty: AnyState, /) -> AnyState:
        """Return the restored state, which may be another instance than ``empty``."""


class StageStates:
    """See :class:`~laminar.flow.operators.base.States`."""

    def __init__(self, stage: Stage, restore: Restore) -> None:
        self.by_name: dict[str, State] = {}
        self._prefix = f"{stage.name}-"
        self._key = stage.inputs[0].columns
        self._restore = restore

    def keyed(self, name: str, by: Sequence[str]) -> EvolvingState:
        """See :class:`.States`."""
        return self._keep(name, EvolvingState(by, placed_by=self._key))

    def buffer(self, name: str, time: str | None, *, searched: bool = False) -> RowBuffer:
        """See :class:`.States`."""
        buffer = self._keep(f"{name}-log", RowBuffer(self._key, time, searched=searched))
        # Up to flow plan 3, rows were keyed state with a sequence number.
        empty = EvolvingState([*self._key, _NUMBER], placed_by=self._key)
        numbered = self._restore(f"{self._prefix}{name}-rows", empty)
        if len(numbered):
            rows = plain(numbered.rows())
            rows = gather_rows(rows, np.argsort(integers(rows[_NUMBER])))
            buffer.load(rows.drop_columns([_NUMBER]))
        return buffer

    def held(self, name: str, time: str) -> HeldRows:
        """See :class:`.States`."""
        return self._keep(name, HeldRows(self._key, time))

    def leftover(self, name: str, time: str) -> HeldRows:
        """Like :meth:`held`, for rows that the next checkpoint does not keep."""
        return self._restore(self._prefix + name, HeldRows(self._key, time))

    def _keep(self, name: str, empty: AnyState) -> AnyState:
        state = self._restore(self._prefix + name, empty)
        self.by_name[self._prefix + name] = state
        return state
