"""Tells holders that this process has a read in progress, so that they wait before they close.

A holder knows only the requests that have reached it, and a long read makes them one by one. A
*lease* ends with its release, or with the connection that has brought it. It is only a courtesy:
a read has the same result without it, unless the holder closes.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable, Set
from typing import Final

import anyio

from laminar.errors import LaminarError
from laminar.shuffle.fetch.call import Call, Holder
from laminar.shuffle.fetch.holders import HolderLostError, Holders
from laminar.shuffle.fetch.messages import Lease

_log = logging.getLogger(__name__)

RENEWAL_S: Final = 5.0
"""This is sooner than an idle connection closes."""

CHECK_S_PER_HOLDER: Final = 0.05
"""Releases wait longer with more holders, so that consecutive reads cause few messages."""


class Leases:
    """The leases of one process. The methods run on the event loop.

    ``needed`` returns the holders of all reads in progress, and ``start`` runs a task.
    """

    def __init__(
        self, holders: Holders, needed: Callable[[], Set[Holder]], start: Callable[..., None]
    ) -> None:
        self._holders, self._needed, self._start = holders, needed, start
        self._reader = secrets.randbits(62) + 1
        self._taken: dict[Holder, anyio.CancelScope] = {}
        """The scope of the latest message to each holder that has a lease."""

    async def take(self, holders: Set[Holder]) -> None:
        """Take leases on ``holders``. The first caller renews and releases those of all."""
        is_first = not self._taken
        self._send(holders - self._taken.keys(), is_reading=True)
        age_s = 0.0
        while is_first and self._taken:
            pause_s = min(CHECK_S_PER_HOLDER * len(self._taken), RENEWAL_S / 2)
            await anyio.sleep(pause_s)
            self._send(self._taken.keys() - self._needed(), is_reading=False)
            if (age_s := age_s + pause_s) >= RENEWAL_S:
                self._send(set(self._taken), is_reading=True)
                age_s = 0.0

    def _send(self, holders: Set[Holder], *, is_reading: bool) -> None:
        for holder in sorted(holders):
            if (earlier := self._taken.pop(holder, None)) is not None:
                earlier.cancel()  # so that it cannot overtake this message
            scope = anyio.CancelScope(deadline=anyio.current_time() + RENEWAL_S)
            if is_reading:
                self._taken[holder] = scope
            pool = self._holders.pools.by_holder.get(holder)
            if is_reading or (pool is not None and pool.connections):
                self._start(self._run, Call(holder, 0, Lease(self._reader, is_reading)), scope)

    async def _run(self, call: Call, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                await self._holders.run(call)
        except (HolderLostError, LaminarError) as error:  # the read reports it, if it matters
            _log.debug("cannot send a lease to %s: %s", call.holder.node, error)
