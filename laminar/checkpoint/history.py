"""Recovery from a job's log: finds the point from which a new coordinator resumes.

Invariant: recovery never rolls back past a checkpoint whose output may have been committed.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import dataclass

from laminar.checkpoint.log import JobLog
from laminar.checkpoint.records import Checkpoint, Finished, Generation, Record
from laminar.config import CHECKPOINTS_AHEAD_MAX
from laminar.errors import CorruptObjectError, LaminarError, NotFoundError
from laminar.model import Epoch, NodeId

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class History:
    """The recovery state read from a job's log."""

    newest: int = 0
    """The number of the newest record; 0 when there is none."""
    restores: int | None = None
    """The record number of the checkpoint to restore."""
    checkpoint: Checkpoint | None = None
    """The checkpoint to restore."""
    ids_after: int = 0
    """All checkpoint ids up to this one may have been used."""
    oldest: int = 1
    """The oldest record that is kept."""
    finished: bool = False


def read_history(log: JobLog, before: int | None = None, reason: str = "") -> History:
    """Find the recovery point; with ``before``, use the newest checkpoint before that record.

    ``reason`` explains that rollback. Corrupt records are logged and skipped in favor of older
    ones. Raises :class:`~laminar.errors.CorruptObjectError` if there is no older checkpoint, or if
    output may depend on the corrupt one.
    """
    numbers = log.numbers()
    if not numbers:
        return History()
    newest, reader = numbers[-1], _Reader(log, numbers)
    number, record = reader.newest(newest)
    restores = number if isinstance(record, Checkpoint) else record.restores
    used = record.id if isinstance(record, Checkpoint) else record.ids_after
    checkpoint = None
    if restores is not None:
        if before is not None and before <= restores:
            restores = before - 1
            reader.damage = reason
        restores, checkpoint = reader.checkpoint(restores, record.oldest)
    elif reader.damage:
        raise reader.unrecoverable()
    return History(
        newest=newest,
        restores=restores,
        checkpoint=checkpoint,
        ids_after=used + CHECKPOINTS_AHEAD_MAX * (1 + newest - number),
        oldest=record.oldest,
        finished=isinstance(record, Finished),
    )


def is_finished(log: JobLog) -> bool:
    """Whether the job has finished."""
    numbers = log.numbers()
    with suppress(CorruptObjectError, NotFoundError):  # the coordinator handles these
        return bool(numbers) and isinstance(log.read(numbers[-1]), Finished)
    return False


def is_superseded(log: JobLog, epoch: Epoch) -> bool:
    """Whether an epoch after ``epoch`` has begun; False if the log cannot tell.

    A node that was paused or cut off learns this late. Meanwhile the next epoch deletes its
    uncommitted files and fences its transactions, so its errors say nothing about the job.
    """
    try:
        numbers = log.numbers()
        return bool(numbers) and _writer(log, numbers[-1])[1] > epoch
    except LaminarError as error:
        _log.warning("cannot tell whether epoch %d has ended: %s", epoch, error)
        return False


def owner_of(log: JobLog) -> tuple[NodeId, Epoch]:
    """The coordinator that wrote the newest record, and its epoch."""
    return _writer(log, log.numbers()[-1])


def _writer(log: JobLog, number: int) -> tuple[NodeId, Epoch]:
    record = log.read(number)
    epoch = Epoch(number) if isinstance(record, Generation) else record.epoch
    return record.coordinator, epoch


class _Reader:
    """Reads records from newest to oldest, and remembers the first corruption."""

    def __init__(self, log: JobLog, numbers: list[int]) -> None:
        self.damage = ""
        self._log = log
        self._numbers = numbers

    def newest(self, number: int) -> tuple[int, Record]:
        """The newest record up to ``number`` that can be read."""
        for candidate in reversed([known for known in self._numbers if known <= number]):
            try:
                return candidate, self._log.read(candidate)
            except (CorruptObjectError, NotFoundError) as error:
                _log.warning("%s; looking for an older record", error)
                self.damage = self.damage or str(error)
        raise self.unrecoverable()

    def checkpoint(self, number: int, oldest: int) -> tuple[int, Checkpoint]:
        """The newest checkpoint up to record ``number``."""
        while number >= oldest:
            number, record = self.newest(number)
            if isinstance(record, Checkpoint):
                if self.damage and record.transactional:
                    raise CorruptObjectError(
                        f"{self.damage}. The previous checkpoint, {record.id}, is readable, but "
                        "later output may have been committed and would be written twice. To "
                        f"roll back anyway, delete the records after {number}"
                    )
                return number, record
            number -= 1
        raise self.unrecoverable()

    def unrecoverable(self) -> CorruptObjectError:
        """The error for a log with no checkpoint left to restore."""
        return CorruptObjectError(
            f"{self.damage or 'no checkpoint'}: there is no earlier checkpoint"
        )
