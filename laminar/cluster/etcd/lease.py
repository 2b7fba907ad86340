"""A node's etcd lease and the keys attached to it.

Invariant: while the node is alive and can reach etcd, etcd holds every acknowledged write. Once the
node is gone, its keys expire with the lease.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import anyio

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import LEASE_NOT_FOUND, Change, Json, text
from laminar.errors import ClosedError, KvRefusedError, KvUnavailableError, ProtocolError
from laminar.model import NodeId

RENEWALS_PER_LEASE: Final = 3
"""Renewals per lease TTL."""

NO_LEASE: Final = 0

_logger: Final = logging.getLogger("laminar.etcd")


class LeasedKeys:
    """The keys of ``node``. Changes are serialized, so the last one wins."""

    def __init__(self, node: NodeId, client: EtcdClient) -> None:
        self._node, self._client, self._counters = node, client, client.counters
        self._lease_s = client.config.lease_s
        self._keys: dict[str, str] = {}
        self._lease = NO_LEASE
        self._renewed_at = 0.0
        self._closed = False
        self._turn = anyio.Lock()

    def __len__(self) -> int:
        return len(self._keys)

    async def write(self, key: str, value: str) -> tuple[int, Change]:
        """Set ``key``; return the store's identity and what changed."""
        async with self._turn:
            if self._lease == NO_LEASE:
                await self._replace_lease()
            try:
                confirmed = await self._put(key, value)
            except KvRefusedError as error:
                if error.code != LEASE_NOT_FOUND:
                    raise
                await self._replace_lease()
                confirmed = await self._put(key, value)
            self._keys[key] = value
            return confirmed

    async def delete(self, key: str) -> tuple[int, Change]:
        """Remove ``key``; return the store's identity and what changed."""
        async with self._turn:
            # Remove it first: if the request fails, a new lease must not restore the key.
            self._keys.pop(key, None)
            path = self._client.layout.key(self._node, key)
            header = (await self._client.call("kv/deleterange", {"key": text(path)})).header
            return header.cluster_id, Change((self._node, key), None, header.revision)

    async def take_lease(self) -> None:
        """Acquire a lease for subsequent writes."""
        answer = await self._client.call("lease/grant", {"TTL": str(self._lease_s)})
        self._lease = answer.lease
        self._renewed_at = time.monotonic()

    async def keep_lease(self) -> None:
        """Renew the lease indefinitely, and replace it when it expires."""
        while True:
            await anyio.sleep(self._lease_s / RENEWALS_PER_LEASE)
            with self._outages_noted():
                if not await self._renew(self._client):
                    async with self._turn:
                        await self._replace_lease()

    async def renew(self, client: EtcdClient) -> None:
        """Renew the lease via ``client``, from any thread; never replaces an expired lease."""
        with self._outages_noted():
            await self._renew(client)

    @property
    def renewal_due(self) -> bool:
        """Whether the lease should have been renewed by now."""
        return time.monotonic() - self._renewed_at > self._lease_s / RENEWALS_PER_LEASE

    async def give_up_lease(self) -> None:
        """Revoke the lease, which deletes all its keys."""
        self._closed = True
        lease, self._lease = self._lease, NO_LEASE
        await self._client.call("lease/revoke", {"ID": str(lease)})

    @contextmanager
    def _outages_noted(self) -> Iterator[None]:
        """Record whether etcd is reachable; log the beginning and the end of an outage."""
        try:
            yield
        except (KvUnavailableError, KvRefusedError, ProtocolError) as error:
            # The next renewal retries; writes in the meantime raise their own errors.
            self._counters.renewals_failed += 1
            if self._counters.up:
                _logger.warning(
                    "cannot renew the etcd lease of %s: %s. Peers declare it dead %d s after the "
                    "last renewal; retrying",
                    self._node,
                    error,
                    self._lease_s,
                )
            self._counters.up = False
        else:
            if not self._counters.up:
                _logger.info("the etcd lease of %s is restored", self._node)
            self._counters.up = True

    async def _renew(self, client: EtcdClient) -> bool:
        """Send a keepalive; return whether the lease is still valid."""
        if self._lease == NO_LEASE:
            return False
        request: Json = {"ID": str(self._lease)}
        is_alive = (await client.call("lease/keepalive", request)).ttl_s > 0
        self._renewed_at = time.monotonic()
        return is_alive

    async def _replace_lease(self) -> None:
        if self._closed:
            raise ClosedError("the EtcdKv was closed during this write")
        if self._lease != NO_LEASE:
            self._lease = NO_LEASE
            self._counters.leases_lost += 1
        await self.take_lease()
        try:
            for key, value in self._keys.items():
                await self._put(key, value)
        except (KvUnavailableError, KvRefusedError, ProtocolError):
            # Some keys are missing: the next attempt restarts with a new lease.
            self._lease = NO_LEASE
            raise

    async def _put(self, key: str, value: str) -> tuple[int, Change]:
        request: Json = {
            "key": text(self._client.layout.key(self._node, key)),
            "value": text(value.encode()),
            "lease": str(self._lease),
        }
        header = (await self._client.call("kv/put", request)).header
        return header.cluster_id, Change((self._node, key), value, header.revision)
