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

from laminar.consensus.statistics import UPGRADE_ADVICE
from laminar.errors import ConflictError, LeaseLostError, MetadataUnavailableError, NotLeaderError
from laminar.metadata.store import ABSENT, MetadataStore
from laminar.metadata.voters import Voters

_LEASE_VERSION: Final = 2
"""The first cluster version in which every node respects leader leases."""

_RETRY_S: Final = 0.25

_MIGRATION_POLLS: Final = 4
"""Polls before a warning: a new leader needs a moment to migrate the log."""

_PROBE_S: Final = 10.0
"""Interval at which a waiting candidate checks that the store is available."""

_log = logging.getLogger(__name__)


@asynccontextmanager
async def lead(
    store: MetadataStore, name: str, node: str, lease_s: float, voters: Voters | None = None
) -> AsyncIterator[int]:
    """Run the block once ``node`` holds ``leaders/NAME``; see :meth:`laminar.Node.lead`."""
    if voters is not None:
        await _wait_for_migration(voters, name, node)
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


async def _wait_for_migration(voters: Voters, name: str, node: str) -> None:
    """Wait until the Raft log is no longer that of Laminar 0.1.0.

    Until then, earlier releases lead with the Raft term as the token, which is below any revision.
    """
    polls = 0
    while True:
        try:
            status = await voters.status()
        except MetadataUnavailableError as error:
            _log.warning("%s is waiting to lead %r: %s", node, name, error)
            continue
        if status.cluster_version >= _LEASE_VERSION:
            return
        polls += 1
        if polls == _MIGRATION_POLLS:
            _log.warning("%s is waiting to lead %r: %s", node, name, UPGRADE_ADVICE)
        await anyio.sleep(_RETRY_S)


async def _wait_absent(store: MetadataStore, key: str) -> None:
    async with store.watch(key) as updates:
        while True:
            with anyio.move_on_after(_PROBE_S):
                async for update in updates:
                    if (update.complete or key in update.items) and update.items.get(key) is None:
                        return
            await store.get(key)  # a watch waits out an outage in silence; a read raises
