"""Claim on a job: the metadata store's record of which node runs it.

Invariant: no claim replaces one of a higher term. It lasts until another leader's does, so a job
keeps running without a leader.
"""

from __future__ import annotations

from contextlib import suppress

import anyio

from laminar.errors import ConflictError, MetadataUnavailableError, NotLeaderError
from laminar.metadata.store import ABSENT
from laminar.node.node import Node


class JobClaim:
    """The claim of ``node`` on the job ``name``."""

    def __init__(self, node: Node, name: str) -> None:
        self._node, self._name = node, name
        self._holder_key, self._term_key = f"jobs/{name}/coordinator", f"jobs/{name}/term"
        self._leads = anyio.Event()

    async def campaign(self) -> None:
        """Claim the job whenever this node is elected."""
        while True:
            with suppress(NotLeaderError, ConflictError, MetadataUnavailableError):  # try again
                async with self._node.lead(f"job {self._name}") as term:
                    await self._claim(term)
                    self._leads.set()
                    try:
                        await anyio.sleep_forever()
                    finally:
                        self._leads = anyio.Event()

    async def wait_held(self) -> None:
        """Wait until this node leads, and has claimed the job."""
        await self._leads.wait()

    async def wait_taken(self) -> None:
        """Wait until another node has claimed it."""
        async with self._node.metadata.watch(self._holder_key) as updates:
            async for update in updates:
                holder = update.items.get(self._holder_key)
                if holder is not None and holder.value != self._node.id.encode():
                    return

    async def _claim(self, term: int) -> None:
        newest = await self._node.metadata.get(self._term_key)
        if newest is not None and int(newest.value) > term:
            raise NotLeaderError(f"term {term} of {self._node.id} has ended")
        await self._node.metadata.commit(
            {self._holder_key: self._node.id.encode(), self._term_key: b"%d" % term},
            when={self._term_key: ABSENT if newest is None else newest.revision},
        )
