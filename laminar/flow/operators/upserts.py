"""The step before a sink with a key.

Invariant: no change reaches the sink after a deletion of its key with a greater version. The
target compares all other versions with its stored rows, but keeps nothing of a deleted key.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError, InputError
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.grouping import Flags, plain, where, widened, with_column
from laminar.flow.operators.times import has_times
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.steps import Fold


class Upserts(Operator):
    """Passes changes on, except those that are older than a deletion."""

    def __init__(self, fold: Fold, changes: ChangeColumns, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._time = fold.time if fold.order == "time" else None
        self._tombstones = None
        if changes.version is not None and changes.deleted is not None:
            self._tombstones = _Tombstones(changes, changes.version, states)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        if self._time is not None:
            self._check_times(batch, self._time)
        if self._tombstones is None or not batch.num_rows:
            return [batch]
        return [where(batch, ~self._tombstones.record(batch))]

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        return ()

    def _check_times(self, batch: pa.RecordBatch, time: str) -> None:
        rule = f"a sink with a key orders its rows by the timestamps in {time!r}"
        remedies = "pass version= to the sink, or write the stream from before event_time()"
        if not has_times(batch, time):
            raise ConfigError(
                f"{rule}, which a function has dropped or cast: keep that column, {remedies}"
            )
        if batch[time].null_count:
            raise InputError(
                f"{rule}, which has a null: fill the nulls before event_time(), {remedies}"
            )


class _Tombstones:
    """The greatest version at which each key was deleted."""

    def __init__(self, changes: ChangeColumns, version: str, states: States) -> None:
        self._changes, self._version = changes, version
        self._state = states.keyed("tombstones", changes.key)
        if len(self._state.schema) and version not in self._state.schema.names:
            self._state.clear()  # the versions of another column cannot be compared
            self._state.drop_except(())

    def record(self, batch: pa.RecordBatch) -> Flags:
        """Add the deletions of ``batch``; returns which of its rows are older than a deletion."""
        changes, is_stale = self._changes, np.zeros(len(batch), np.bool_)
        changes.check(batch.schema, "a sink with a key")
        deletes = changes.deletions(batch)
        if not (deletes.any() or len(self._state)):
            return is_stale
        rows = widened(plain(batch.select(changes.required)))
        is_valid = np.ones(len(rows), np.bool_)  # the sink rejects the others
        for _, is_missing in changes.missing_values(rows):
            is_valid &= ~is_missing
        if (deletes := deletes & is_valid).any():
            deleted = self._in_micros(changes.latest(where(rows, deletes)))
            self._state.widen(deleted.schema)
            self._state.put(where(deleted, ~self._is_older(deleted)))
        if len(self._state) and is_valid.any():
            is_stale[is_valid] = self._is_older(self._in_micros(where(rows, is_valid)))
        return is_stale

    def _in_micros(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """``rows`` with versions that batches with other units of time can be compared with."""
        versions: Any = rows[self._version]
        if not pa.types.is_temporal(versions.type):
            return rows
        return with_column(rows, self._version, versions.cast(pa.timestamp("us"), safe=False))

    def _is_older(self, rows: pa.RecordBatch) -> Flags:
        is_older: Any = pc.less(rows[self._version], self._state.get(rows)[self._version])
        return np.asarray(is_older.fill_null(False), np.bool_)
