"""Leader election by a lease, where etcd or Kubernetes is the authority and nobody votes.

Invariant: the term is the revision at which the leader has created its key, so each is higher.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio

from laminar.errors import ConflictError, LeaseLostError, MetadataUnavailableError, NotLeaderError
from laminar.metadata.store import ABSENT, MetadataStore

_log = logging.getLogger(__name__)


@asynccontextmanager
async def lead(store: MetadataStore, name: str, node: str, lease_s: float) -> AsyncIterator[int]:
    """Run the block once ``node`` holds ``leaders/NAME``; see :meth:`laminar.Node.lead`."""
    key, term = f"leaders/{name}", 0
    while not term:
        try:
            await _wait_absent(store, key)
            async with store.lease(lease_s) as lease:
                with suppress(ConflictError):  # another node was faster
                    term = await store.commit({key: node.encode()}, {key: ABSENT}, lease)
                if term:
                    yield term
        except LeaseLostError as error:
            if term:
                raise NotLeaderError(
                    f"{node} does not lead any more, and did in term {term}: {error}"
                ) from error
        except MetadataUnavailableError as error:
            if term:  # of the block's own calls
                raise
            _log.warning("%s waits to lead %r: %s", node, name, error)
            await anyio.sleep(lease_s)


async def _wait_absent(store: MetadataStore, key: str) -> None:
    async with store.watch(key) as updates:
        async for update in updates:
            if (update.complete or key in update.items) and update.items.get(key) is None:
                return
