"""``MetadataLog``: the log of a job in the metadata store of its cluster.

Invariant: one transaction creates a record and updates the newest record number, so a trimmed
record is never recreated. Without a leader, appends block while rows keep flowing.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

import anyio
from anyio import from_thread

from laminar.checkpoint.records import Record, decode_record, encode_record
from laminar.errors import (
    AlreadyExistsError,
    ConflictError,
    MetadataUnavailableError,
    NotFoundError,
)
from laminar.metadata.store import ABSENT, MetadataStore
from laminar.storage.store import Store, check_name

RECORD_BYTES_MAX: Final = 32 * 1024
"""A larger record is stored as an object, and the log holds the object's name."""

_T = TypeVar("_T")

_log = logging.getLogger(__name__)


class MetadataLog:
    """A :class:`~laminar.checkpoint.log.JobLog` in the metadata store; ``store`` is the job's.

    Call it from :mod:`anyio` worker threads of the event loop that runs ``metadata``.
    """

    def __init__(self, metadata: MetadataStore, store: Store, job: str) -> None:
        self._metadata, self._store, self._job = metadata, store, check_name(job)
        self._prefix = f"jobs/{job}/log/"
        self._newest = f"jobs/{job}/newest"

    def append(self, number: int, record: Record) -> None:
        """Create record ``number``; see :class:`~laminar.checkpoint.log.JobLog`."""
        value = encode_record(record)
        if len(value) > RECORD_BYTES_MAX:
            name = f"{self._job}/records/{number:012}-{record.incarnation}"
            self._store.create(name, value)
            value = name.encode()
        self._wait_for(partial(self._append, number, value))

    def _wait_for(self, call: Callable[[], Coroutine[Any, Any, _T]]) -> _T:
        """Return the result of ``call``, retrying while the metadata store is unavailable."""
        while True:
            try:
                return from_thread.run(_cancellable, call)
            except MetadataUnavailableError as error:
                _log.warning("job %s is waiting: %s", self._job, error)

    async def _append(self, number: int, value: bytes) -> None:
        key = self._key(number)
        newest = await self._metadata.get(self._newest)
        if newest is None or int(newest.value) < number:
            when = {self._newest: ABSENT if newest is None else newest.revision}
            with suppress(ConflictError):
                await self._metadata.commit({key: value, self._newest: b"%d" % number}, when)
                return
        there = await self._metadata.get(key)
        if there is None or there.value != value:  # otherwise an earlier attempt has succeeded
            raise AlreadyExistsError(f"{key} is no longer the newest record of the job")

    def numbers(self) -> list[int]:
        """The numbers of all records; see :class:`~laminar.checkpoint.log.JobLog`."""
        keys = self._wait_for(partial(self._metadata.scan, self._prefix))
        return [int(key.removeprefix(self._prefix)) for key in keys]

    def read(self, number: int) -> Record:
        """Record ``number``; see :class:`~laminar.checkpoint.log.JobLog`."""
        key = self._key(number)
        item = self._wait_for(partial(self._metadata.get, key))
        if item is None:
            raise NotFoundError(f"{key} does not exist in the metadata store")
        name = self._object(item.value)
        value = item.value if name is None else self._store.read(name).to_pybytes()
        return decode_record(name or key, value, self._job)

    def trim(self, oldest: int) -> None:
        """Delete older records; see :class:`~laminar.checkpoint.log.JobLog`."""
        for key, item in from_thread.run(_cancellable, self._metadata.scan, self._prefix).items():
            if key >= self._key(oldest):
                break
            from_thread.run(_cancellable, self._metadata.commit, {key: None})
            if (name := self._object(item.value)) is not None:
                self._store.delete(name)

    def _key(self, number: int) -> str:
        return f"{self._prefix}{number:012}"

    def _object(self, value: bytes) -> str | None:
        """The object that ``value`` names, unless it is the record itself."""
        start = f"{self._job}/records/".encode()
        return value.decode() if value.startswith(start) else None


async def _cancellable(call: Callable[..., Coroutine[Any, Any, _T]], *args: object) -> _T:
    """On asyncio, AnyIO does not cancel the later calls of an abandoned thread, and they spin."""
    is_cancelled = anyio.current_effective_deadline() == -math.inf
    with anyio.fail_after(0 if is_cancelled else None):  # a new scope delivers the cancellation
        return await call(*args)
