"""The job log: numbered, write-once records that are the source of truth for a job.

Invariant: the writer of record N + 1 owns the job. A replaced coordinator is fenced at its next
append, however long it was paused.

Obsolete records are trimmed, oldest first. To guard against a trimmed record being recreated, each
record names the oldest retained one, and a writer verifies that its record is the newest.
"""

from __future__ import annotations

from typing import Final, Protocol

from laminar.checkpoint.records import Record, decode_record, encode_record
from laminar.errors import AlreadyExistsError, ConfigError
from laminar.storage.store import Store, check_name

_DIGITS: Final = 12


class JobLog(Protocol):
    """The log interface that a coordinator requires. Calls block."""

    def append(self, number: int, record: Record) -> None:
        """Create record ``number``, durable on return.

        Raises :class:`~laminar.errors.AlreadyExistsError` if another writer has created a record
        with this or a higher number.
        """

    def numbers(self) -> list[int]:
        """The numbers of all existing records, ascending."""

    def read(self, number: int) -> Record:
        """Read record ``number``.

        Raises :class:`~laminar.errors.NotFoundError`, or
        :class:`~laminar.errors.CorruptObjectError` if it is corrupt.
        """

    def trim(self, oldest: int) -> None:
        """Delete all records before ``oldest``."""


class StoreLog:
    """The log of ``job`` in an object store, as ``JOB/log/000000000001`` and so on."""

    def __init__(self, store: Store, job: str) -> None:
        self._store = store
        self._job = job
        self._prefix = f"{check_name(job)}/log/"

    def name(self, number: int) -> str:
        """The name of a record's object."""
        return f"{self._prefix}{number:0{_DIGITS}}"

    def append(self, number: int, record: Record) -> None:
        """Create record ``number``; see :class:`JobLog`."""
        self._store.create(self.name(number), encode_record(record))
        newest = self.numbers()[-1]
        if newest != number:
            # This recreated a trimmed record. It precedes the oldest, so it is never read.
            raise AlreadyExistsError(
                f"{self.name(number)} was already written and trimmed: the newest record is "
                f"{newest}"
            )

    def numbers(self) -> list[int]:
        """The numbers of all records; see :class:`JobLog`."""
        names = self._store.names(self._prefix)
        numbers = [name.removeprefix(self._prefix) for name in names]
        invalid = [number for number in numbers if not number.isdecimal()]
        if invalid:
            raise ConfigError(
                f"{self._prefix}{invalid[0]} is not a log record: move it out of the store"
            )
        return sorted(map(int, numbers))

    def read(self, number: int) -> Record:
        """Record ``number``; see :class:`JobLog`."""
        name = self.name(number)
        return decode_record(name, self._store.read(name).to_pybytes(), self._job)

    def trim(self, oldest: int) -> None:
        """Delete older records; see :class:`JobLog`."""
        for number in self.numbers():
            if number >= oldest:
                break
            self._store.delete(self.name(number))
