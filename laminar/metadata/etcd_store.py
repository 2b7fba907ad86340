"""``EtcdMetadata``: the metadata store in etcd."""

from __future__ import annotations

import math
import random
import secrets
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Final, Self

import anyio

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import LEASE_NOT_FOUND, Header, Json, Response, text
from laminar.config import EtcdConfig, MetadataConfig
from laminar.errors import (
    ConflictError,
    KvRefusedError,
    KvUnavailableError,
    LeaseLostError,
    MetadataUnavailableError,
)
from laminar.metadata.etcd_requests import (
    DONE,
    MetadataLayout,
    conflict,
    items,
    transaction,
    updates,
)
from laminar.metadata.lease_holder import acquire, holding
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
from laminar.net.tasks import leave

_MARKERS_S: Final = 3600
"""How long markers outlive the last transaction that uses them, at most."""


@dataclass(slots=True)
class _Marker:
    """See :mod:`laminar.metadata.etcd_requests`. One transaction uses it at a time."""

    lease: int
    name: str = field(default_factory=lambda: secrets.token_hex(8))
    revision: int = 0


class EtcdMetadata:
    """See :class:`~laminar.metadata.store.MetadataStore`.

    Calls may also raise :class:`~laminar.errors.KvRefusedError` for a non-retryable etcd error.
    """

    def __init__(self, etcd: EtcdConfig, config: MetadataConfig, rng: random.Random) -> None:
        self._etcd, self._config = etcd, config
        self._layout = MetadataLayout(etcd.prefix)
        self._client = EtcdClient(etcd, rng=rng)
        self._markers: list[_Marker] = []
        """Idle markers."""
        self._marker_lease, self._marker_lease_until = 0, -math.inf
        self._watches = Watches[Header]()
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._stack.enter_async_context(self._client)
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._tasks.start_soon(self._client.monitor)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._watches.close()
        self._tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    async def _call(self, method: str, request: Json) -> Response:
        with _unavailable():
            await self._client.check_layout()  # only now, because opening the store needs no etcd
            return await self._client.call(method, request)

    # -- reading ----------------------------------------------------------------------------------

    async def get(self, key: str) -> Item | None:
        check_key(key, self._config)
        answer = await self._call("kv/range", {"key": text(self._layout.key(key))})
        return items(self._layout, answer.kvs).get(key)

    async def scan(self, prefix: str = "") -> dict[str, Item]:
        check_prefix(prefix, self._config)
        with _unavailable():
            return (await self._read_all(prefix))[1]

    async def _read_all(self, prefix: str) -> tuple[Header, dict[str, Item]]:
        """Return etcd's cluster id and revision, and a snapshot of the keys at that revision."""
        await self._client.check_layout()
        answer = await self._client.read_range(self._layout.range(prefix))
        return answer.header, items(self._layout, answer.kvs)

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Update]]:
        check_prefix(prefix, self._config)
        failures = 0

        async def pull(position: Header | None) -> tuple[Header | None, list[Update]]:
            nonlocal failures
            try:
                if position is None:
                    position, found = await self._read_all(prefix)
                    return position, [Update(position.revision, dict(found), complete=True)]
                response = await self._follow(prefix, position)
                failures = 0
            except KvUnavailableError:
                await self._client.pause(failures)
                failures += 1
                return position, []
            return response

        with self._watches.open(pull, self._tasks) as watch:
            yield watch

    async def _follow(self, prefix: str, position: Header) -> tuple[Header | None, list[Update]]:
        """Wait for updates after ``position``. A ``None`` position requires a full resync."""
        store, revision = position.cluster_id, position.revision
        request = {**self._layout.range(prefix), "start_revision": str(revision + 1)}
        idle_s = self._etcd.watch_idle_s
        async with self._client.stream("watch", {"create_request": request}, idle_s) as messages:
            async for response in messages:
                if response.canceled or response.header.cluster_id != store:
                    return None, []
                if response.created and response.header.revision < revision:
                    return None, []  # etcd has lost revisions that it had reported
                if found := updates(self._layout, response):
                    return Header(store, found[-1].revision), found
        return position, []

    # -- writing ----------------------------------------------------------------------------------

    async def commit(
        self,
        changes: Mapping[str, bytes | None],
        when: Mapping[str, int] = NO_CONDITION,
        lease: LeaseId = NO_LEASE,
    ) -> int:
        check_transaction(changes, when, self._config)
        marker = await self._take_marker()
        path = self._layout.marker(marker.name)
        while True:
            ids = path, marker.revision, marker.lease
            request = transaction(self._layout, *ids, changes, when, lease)
            try:
                answer = await self._call("kv/txn", request)
            except KvRefusedError as error:
                if error.code != LEASE_NOT_FOUND:
                    raise
                self._marker_lease_until = -math.inf
                raise MetadataUnavailableError("etcd has lost a lease: try again") from error
            if answer.succeeded:
                inner = answer.nested("response_txn")[0]
                marker.revision = answer.header.revision
                break
            # An earlier attempt already ran and wrote the marker.
            entries = answer.nested("response_range")[0].kvs
            if not entries:
                self._marker_lease_until = -math.inf
                raise MetadataUnavailableError("etcd has lost its data: the outcome is unknown")
            marker.revision = entries[0].mod_revision
            if entries[0].value == DONE:
                inner = Response(succeeded=True)
                break
        self._markers.append(marker)
        if inner.succeeded:
            return marker.revision
        if found := conflict(inner, when):
            raise ConflictError(found[0], when[found[0]], found[1])
        raise LeaseLostError("the transaction's lease expired: nothing was written")

    async def _take_marker(self) -> _Marker:
        now = anyio.current_time()
        if now > self._marker_lease_until:
            self._marker_lease = await self._grant(_MARKERS_S)
            self._marker_lease_until = now + _MARKERS_S / 2
            self._markers.clear()
        return self._markers.pop() if self._markers else _Marker(self._marker_lease)

    async def _grant(self, duration_s: float) -> int:
        request = {"TTL": str(math.ceil(duration_s))}
        return (await self._call("lease/grant", request)).lease

    @asynccontextmanager
    async def lease(self, duration_s: float) -> AsyncIterator[LeaseId]:
        check_duration(duration_s)

        async def grant() -> LeaseId:
            lease = LeaseId(await self._grant(duration_s))
            sign = {"key": text(self._layout.lease(lease)), "lease": str(lease)}
            try:
                await self._call("kv/put", sign)
            except KvRefusedError as error:
                if error.code != LEASE_NOT_FOUND:
                    raise
                return await grant()  # it expired during a failover
            return lease

        timeout_s = max(self._config.request_timeout_s, 2 * self._etcd.request_timeout_s)
        try:
            with anyio.fail_after(timeout_s):
                lease, since = await acquire(duration_s, grant, self._renew)
        except TimeoutError as error:
            raise MetadataUnavailableError(
                f"etcd responds too slowly for a lease of {duration_s:g} s: use a longer lease"
            ) from error
        async with holding(lease, duration_s, since, self._renew, self._end, self._tasks):
            yield lease

    async def _renew(self, lease: LeaseId) -> bool:
        return (await self._call("lease/keepalive", {"ID": str(lease)})).ttl_s > 0

    async def _end(self, lease: LeaseId) -> None:
        try:
            await self._call("lease/revoke", {"ID": str(lease)})
        except KvRefusedError as error:
            if error.code != LEASE_NOT_FOUND:  # it has already expired
                raise


@contextmanager
def _unavailable() -> Iterator[None]:
    """Translate ``KvUnavailableError`` to ``MetadataUnavailableError``."""
    try:
        yield
    except KvUnavailableError as error:
        raise MetadataUnavailableError(str(error)) from error
