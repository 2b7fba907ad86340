"""The job's log: numbered records, each created once; the one truth about a job.

Invariant: whoever creates record N + 1 owns the job. A coordinator that was replaced fails at the
next record it wants to write, however long it slept.

Records that are no longer needed are deleted, the oldest first. So that nobody creates one of them
again, each record says which the oldest is, and whoever has written one looks whether it is the
newest.
"""

from __future__ import annotations

from typing import Final, Protocol

from laminar.checkpoint.records import Record, decode_record, encode_record
from laminar.errors import AlreadyExistsError, ConfigError
from laminar.storage.store import Store, check_name

_DIGITS: Final = 12


class JobLog(Protocol):
    """What a coordinator needs of a log. Calls block."""

    def append(self, number: int, record: Record) -> None:
        """Create record ``number``, durable on return.

        Raises :class:`~laminar.errors.AlreadyExistsError` when somebody else has written one of
        this or a higher number.
        """

    def numbers(self) -> list[int]:
        """The numbers of all records that are there, ascending."""

    def read(self, number: int) -> Record:
        """Record ``number``.

        Raises :class:`~laminar.errors.NotFoundError`, and
        :class:`~laminar.errors.CorruptObjectError` when it is not what was written.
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
            # It had been there, and was deleted. Nobody reads it: it is older than the oldest.
            raise AlreadyExistsError(
                f"{self.name(number)} was already written and trimmed: the newest record is "
                f"{newest}"
            )

    def numbers(self) -> list[int]:
        """The numbers of all records; see :class:`JobLog`."""
        names = self._store.names(self._prefix)
        numbers = [name.removeprefix(self._prefix) for name in names]
        strange = [number for number in numbers if not number.isdecimal()]
        if strange:
            raise ConfigError(
                f"{self._prefix}{strange[0]} is not a log record: move it out of the store"
            )
        return sorted(map(int, numbers))

    def read(self, number: int) -> Record:
        """Record ``number``; see :class:`JobLog`."""
        name = self.name(number)
        return decode_record(name, self._store.read(name).to_pybytes(), self._job)

    def trim(self, oldest: int) -> None:
        """Delete what is older; see :class:`JobLog`."""
        for number in self.numbers():
            if number >= oldest:
                break
            self._store.delete(self.name(number))
