"""What a scheduled run leaves in the store, and when the next one has nothing to do.

The job's log does not say whether the output of its last checkpoint was published. A run that ends
in order therefore leaves an empty object ``JOB/committed/CHECKPOINT``.
"""

from __future__ import annotations

import logging

from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint, Record
from laminar.checkpoint.retention import clean
from laminar.config import JobConfig
from laminar.errors import AlreadyExistsError, StoreError
from laminar.flow.connectors.source_context import MeasurableSource, SourceContext
from laminar.flow.connectors.sources import FixedSource
from laminar.flow.control.plan_record import read_record
from laminar.flow.execution_plan import Plan, SourceStage
from laminar.flow.runtime.source_positions import positions_of
from laminar.storage.store import Store

_log = logging.getLogger(__name__)


class PlannedLog(StoreLog):
    """The log of a run whose input was listed when ``newest`` was the last record.

    If another run has made progress since, its checkpoints may be ahead of that listing. Files that
    only it has seen would count as moved away, and be read twice.
    """

    def __init__(self, store: Store, job: str, newest: int) -> None:
        super().__init__(store, job)
        self._first: int | None = newest + 1

    def append(self, number: int, record: Record) -> None:
        """See :class:`~laminar.checkpoint.log.JobLog`."""
        if self._first not in (None, number):
            raise AlreadyExistsError("the other run has made progress since this one started")
        self._first = None
        super().append(number, record)


def end_run(store: Store, job: str, checkpoint: int) -> None:
    """Mark ``checkpoint`` as committed, and delete old ones: short runs never get to that."""
    try:
        earlier = store.names(_marks(job))
        store.create(f"{_marks(job)}{checkpoint}", b"")
        for name in earlier:
            store.delete(name)
        clean(store, StoreLog(store, job), job, JobConfig().checkpoints_kept_max)
    except StoreError as error:  # the output is published, and the next run cleans up
        _log.warning("cannot delete old checkpoints yet: %s", error)


def is_committed(store: Store, job: str, checkpoint: Checkpoint) -> bool:
    """Whether a scheduled run has ended with ``checkpoint``, and published all its output."""
    return checkpoint.last and f"{_marks(job)}{checkpoint.id}" in store.names(_marks(job))


def has_nothing_to_do(plan: Plan, store: Store, job: str, checkpoint: Checkpoint) -> bool:
    """Whether workers would only restore the state and save it again."""
    if not plan.is_committed or _depends_on_wall_clock(plan):
        return False
    growing = [stage for stage in plan.sources if not isinstance(stage.source, FixedSource)]
    if any(has_unread(stage, store, job, checkpoint) is not False for stage in growing):
        return False
    change = read_record(store, job).superseded
    return change is None or change.checkpoint < checkpoint.id


def has_unread(stage: SourceStage, store: Store, job: str, checkpoint: Checkpoint) -> bool | None:
    """Whether a planned source has input after ``checkpoint``; None if only reading would tell."""
    source = stage.source
    # A user's source that forwards every attribute may have positions of its own.
    if not (isinstance(source, MeasurableSource) and hasattr(type(source), "has_unread")):
        return None
    positions = dict.fromkeys(source.splits()) | positions_of(stage, checkpoint.positions)
    return source.has_unread(positions, SourceContext(store, job, stage.name, {}))


def _depends_on_wall_clock(plan: Plan) -> bool:
    times = (branch.event_time for branch in plan.source_branches)
    return any(time and (time.processing or time.idle_timeout_us is not None) for time in times)


def _marks(job: str) -> str:
    return f"{job}/committed/"
