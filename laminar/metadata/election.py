"""Leader election by lease, on any metadata store.

Invariant: the leader of a name holds the key ``leaders/NAME`` under a lease. Its fencing token is
the revision that created the key, so each grant has a higher token.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import anyio
import anyio.lowlevel

from laminar.consensus.replicated_log import ReplicatedLog
from laminar.consensus.statistics import UPGRADE_ADVICE
from laminar.errors import ConflictError, LeaseLostError, MetadataUnavailableError, NotLeaderError
from laminar.metadata.store import ABSENT, MetadataStore
from laminar.metadata.voters import Voters

_LEASE_VERSION: Final = 2
"""The first cluster version in which every node respects leader leases."""

_RETRY_S: Final = 0.25

_PROBE_S: Final = 10.0
"""Interval at which a waiting candidate checks that the store is available."""

_log = logging.getLogger(__name__)


@asynccontextmanager
async def lead(store: MetadataStore, name: str, node: str, lease_s: float) -> AsyncIterator[int]:
    """Run the block once ``node`` holds ``leaders/NAME``; see :meth:`laminar.Node.lead`."""
    key, granted = f"leaders/{name}", False
    from_block: LeaseLostError | None = None
    while not granted:
        token = 0
        try:
            await _wait_absent(store, key)
            async with store.lease(lease_s) as lease:
                with suppress(ConflictError):  # another node was faster
                    token = await store.commit({key: node.encode()}, {key: ABSENT}, lease)
                if token:
                    await anyio.lowlevel.checkpoint()  # the lease may have expired meanwhile
                    granted = True
                    try:
                        yield token
                    except LeaseLostError as error:
                        from_block = error
                        raise
        except LeaseLostError as error:
            if error is from_block:  # about one of the block's own leases
                raise
            if granted:
                raise NotLeaderError(
                    f"{node} is no longer the leader ({name!r}, fencing token {token}): {error}"
                ) from error
        except MetadataUnavailableError as error:
            if granted:  # from the block's own calls
                raise
            _log.warning("%s is waiting to lead %r: %s", node, name, error)
            await anyio.sleep(_RETRY_S)


class VoterElection:
    """Election on the voters' store, safe during a rolling upgrade.

    Laminar 0.1.0 ignores leases: it runs every block on the Raft leader, with the Raft term as the
    token. Until the cluster version rules out such a leader, a block therefore needs both Raft
    leadership and the lease. The lease keeps it exclusive when the version changes under it.
    """

    def __init__(
        self, node: str, store: MetadataStore, voters: Voters, log: ReplicatedLog | None
    ) -> None:
        self._node, self._store, self._voters, self._log = node, store, voters, log

    @asynccontextmanager
    async def lead(self, name: str, lease_s: float) -> AsyncIterator[int]:
        """See :meth:`laminar.Node.lead`."""
        while (log := await self._wait_eligible(name)) is not None:
            granted = False
            try:
                with log.while_leader() as term:
                    async with lead(self._store, name, self._node, lease_s) as token:
                        granted = True
                        # A revision would fence out a later 0.1.0 leader, whose token is a term.
                        yield token if log.cluster_version >= _LEASE_VERSION else term
                return
            except NotLeaderError:
                if granted:
                    raise
        async with lead(self._store, name, self._node, lease_s) as token:
            yield token

    async def _wait_eligible(self, name: str) -> ReplicatedLog | None:
        """Wait until this node may campaign; return the log if it must stay the Raft leader."""
        warned = False
        while True:
            try:
                status = await self._voters.status()
            except MetadataUnavailableError as error:
                _log.warning("%s is waiting to lead %r: %s", self._node, name, error)
                continue
            if status.cluster_version >= _LEASE_VERSION:
                return None
            if status.leader == self._node and self._log is not None:
                return self._log
            if not warned:
                _log.warning("%s is waiting to lead %r: %s", self._node, name, UPGRADE_ADVICE)
                warned = True
            await anyio.sleep(_RETRY_S)


async def _wait_absent(store: MetadataStore, key: str) -> None:
    async with store.watch(key) as updates:
        while True:
            with anyio.move_on_after(_PROBE_S):
                async for update in updates:
                    if (update.complete or key in update.items) and update.items.get(key) is None:
                        return
            await store.get(key)  # a watch waits out an outage in silence; a read raises
