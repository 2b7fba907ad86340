"""``MetadataClient``: the metadata store client for any backend that runs a ``MetadataState``."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from typing import Any, Protocol, Self, TypeVar

import anyio
from anyio.abc import TaskGroup

from laminar.config import MetadataConfig
from laminar.errors import (
    ConfigError,
    ConflictError,
    LeaseLostError,
    MetadataUnavailableError,
    ProtocolError,
)
from laminar.metadata.commands import Begin, Conflict, Done, End, Grant, Refused, Transaction
from laminar.metadata.lease_holder import acquire, holding
from laminar.metadata.messages import Answer, Changes, Follow, Get, Page, Renew, Request, Scan
from laminar.metadata.store import (
    NO_CONDITION,
    NO_LEASE,
    Item,
    LeaseId,
    Update,
    check_duration,
    check_key,
    check_prefix,
    check_transaction,
)
from laminar.metadata.watch import Watches

_T = TypeVar("_T")


class Calls(AbstractAsyncContextManager["Calls", None], Protocol):
    """The transport for requests to the store's backend."""

    tasks: TaskGroup
    """A task group that runs until the context exits."""

    @property
    def advice(self) -> str:
        """Troubleshooting advice for a request that times out."""

    async def call(self, request: Request) -> tuple[Answer, bool]:
        """Return the response, and whether the request was sent only once.

        Retries until there is a response, which reflects every write committed before the request.
        """


class Session:
    """Numbers the transactions of the session ``number``, so that retries are deduplicated."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._last = 0
        self._open: set[int] = set()

    @contextmanager
    def transaction(self) -> Iterator[tuple[int, int]]:
        """Yield the next sequence number, and the number up to which no result is awaited."""
        self._last += 1
        number = self._last
        self._open.add(number)
        try:
            yield number, min(self._open) - 1
        finally:
            self._open.remove(number)


class MetadataClient:
    """See :class:`~laminar.metadata.store.MetadataStore`."""

    def __init__(self, calls: Calls, config: MetadataConfig) -> None:
        self._calls, self._config = calls, config
        self._session: Session | None = None
        self._beginning = anyio.Lock()
        self._watches = Watches[int]()

    async def __aenter__(self) -> Self:
        await self._calls.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        self._watches.close()
        await self._calls.__aexit__(*error)

    # -- reading ----------------------------------------------------------------------------------

    async def get(self, key: str) -> Item | None:
        check_key(key, self._config)
        with answered_within(self._config.request_timeout_s, self._calls):
            return (await self._call(Get(key), Page)).items.get(key)

    async def scan(self, prefix: str = "") -> dict[str, Item]:
        check_prefix(prefix, self._config)
        with answered_within(self._config.request_timeout_s, self._calls):
            return (await self._read_all(prefix))[1]

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Update]]:
        check_prefix(prefix, self._config)

        async def pull(revision: int | None) -> tuple[int | None, list[Update]]:
            if revision is None:
                revision, items = await self._read_all(prefix)
                return revision, [Update(revision, dict(items), complete=True)]
            changes = await self._call(Follow(prefix, revision), Changes)
            return (None, []) if changes.updates is None else (changes.revision, changes.updates)

        with self._watches.open(pull, self._calls.tasks) as watch:
            yield watch

    async def _read_all(self, prefix: str) -> tuple[int, dict[str, Item]]:
        """Return a revision and a consistent snapshot of the keys at that revision."""
        while True:
            page = await self._call(Scan(prefix), Page)
            items, revision = page.items, page.revision
            while page.more:
                page = await self._call(Scan(prefix, after=next(reversed(page.items))), Page)
                items.update(page.items)
            # Pages may have different revisions; replaying later changes makes them consistent.
            while revision < page.revision:
                caught_up = await self._catch_up(prefix, revision, items)
                if caught_up is None:
                    break
                revision = caught_up
            else:
                return revision, dict(sorted(items.items()))

    async def _catch_up(self, prefix: str, after: int, items: dict[str, Item]) -> int | None:
        """Apply later changes to ``items``; return the new revision, or ``None`` if compacted."""
        changes = await self._call(Follow(prefix, after, waits=False), Changes)
        for update in changes.updates or ():
            for key, item in update.items.items():
                items.pop(key, None)
                if item is not None:
                    items[key] = item
        return None if changes.updates is None else changes.revision

    # -- writing ----------------------------------------------------------------------------------

    async def commit(
        self,
        changes: Mapping[str, bytes | None],
        when: Mapping[str, int] = NO_CONDITION,
        lease: LeaseId = NO_LEASE,
    ) -> int:
        check_transaction(changes, when, self._config)
        with answered_within(self._config.request_timeout_s, self._calls):
            while True:
                session = await self._begin()
                with session.transaction() as (number, answered):
                    ids = session.number, number, answered
                    transaction = Transaction(*ids, dict(changes), dict(when), lease)
                    result, once = await self._calls.call(transaction)
                if result != Refused("session"):
                    return self._revision(result, when)
                self._session = None
                if not once:  # it may have been applied before the session expired
                    raise MetadataUnavailableError(
                        "this node's metadata session expired: the outcome of the transaction is "
                        "unknown"
                    )

    async def _begin(self) -> Session:
        """Return this node's session, opening one if needed."""
        async with self._beginning:
            if self._session is None:
                began = await self._call(Begin(time.time_ns() // 1_000), Done)
                self._session = Session(began.number)
            return self._session

    def _revision(self, result: object, when: Mapping[str, int]) -> int:
        """Return the revision of a transaction's ``result``, or raise its error."""
        if isinstance(result, Conflict):
            raise ConflictError(result.key, when[result.key], result.revision)
        if result == Refused("lease"):
            raise LeaseLostError("the transaction's lease expired: nothing was written")
        if result == Refused("full"):
            raise ConfigError(
                "the metadata store is full: delete keys with `laminar metadata delete`, or raise "
                f"metadata.bytes_max from {self._config.bytes_max} on all nodes"
            )
        if isinstance(result, Refused):
            raise ConfigError(f"the metadata store rejected a transaction: {result.reason}")
        return checked(result, Done).number

    @asynccontextmanager
    async def lease(self, duration_s: float) -> AsyncIterator[LeaseId]:
        check_duration(duration_s)

        async def grant() -> LeaseId:
            return LeaseId((await self._call(Grant(duration_s), Done)).number)

        async def renew(lease: LeaseId) -> bool:
            answer, _ = await self._calls.call(Renew(lease))
            return answer != Refused("lease")

        async def end(lease: LeaseId) -> None:
            await self._call(End((lease,)), Done)

        with answered_within(self._config.request_timeout_s, self._calls):
            lease, since = await acquire(duration_s, grant, renew)
        tasks = self._calls.tasks
        async with holding(lease, duration_s, since, renew, end, tasks):
            yield lease

    # -- requests ---------------------------------------------------------------------------------

    async def _call(self, request: Request, kind: type[_T]) -> _T:
        answer, _ = await self._calls.call(request)
        return checked(answer, kind)


@contextmanager
def answered_within(timeout_s: float, calls: Calls) -> Iterator[None]:
    """Raise :class:`~laminar.errors.MetadataUnavailableError` when the block takes longer."""
    try:
        with anyio.fail_after(timeout_s):
            yield
    except TimeoutError as error:
        raise MetadataUnavailableError(
            f"the metadata store did not respond within {timeout_s:g} s: {calls.advice}"
        ) from error


def checked(answer: object, kind: type[_T]) -> _T:
    """Return ``answer`` after checking that it has the expected type ``kind``."""
    if not isinstance(answer, kind):
        raise ProtocolError("metadata", f"{answer} does not match the request")
    return answer
