"""Holding a lease of the metadata store for as long as a block runs."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import anyio
from anyio.abc import TaskGroup

from laminar.errors import LaminarError, LeaseLostError
from laminar.metadata.store import LeaseId

RENEWALS_PER_LEASE: Final = 3
"""Renewals per lease duration."""

_END_TIMEOUT_S: Final = 1.0
"""Timeout for revoking a lease, which otherwise expires soon anyway."""

_log = logging.getLogger(__name__)


async def acquire(
    duration_s: float,
    grant: Callable[[], Awaitable[LeaseId]],
    renew: Callable[[LeaseId], Awaitable[bool]],
) -> tuple[LeaseId, float]:
    """Return a lease with at least half its duration left, and the time from which it counts.

    A holder has to count from its request. If the reply is slow, for example during an election,
    little of that time remains, so the lease is renewed before it is used.
    """
    lease: LeaseId | None = None
    while True:
        since = anyio.current_time()
        if lease is None or not await renew(lease):
            lease = await grant()
        if anyio.current_time() - since <= duration_s / 2:
            return lease, since


@asynccontextmanager
async def holding(
    lease: LeaseId,
    duration_s: float,
    since: float,
    renew: Callable[[LeaseId], Awaitable[bool]],
    end: Callable[[LeaseId], Awaitable[object]],
    tasks: TaskGroup,
) -> AsyncIterator[LeaseId]:
    """Renew ``lease``, which counts from ``since``, and cancel the block when it may have expired.

    ``renew`` returns whether the lease still exists.
    """
    block, renewals = anyio.CancelScope(deadline=since + duration_s), anyio.CancelScope()

    async def keep(requested_at: float) -> None:
        with renewals:
            while not block.cancel_called:
                await anyio.sleep_until(requested_at + duration_s / RENEWALS_PER_LEASE)
                requested_at = anyio.current_time()
                try:
                    if not await renew(lease):
                        block.cancel()
                        return
                    block.deadline = requested_at + duration_s
                except LaminarError as error:
                    _log.warning("cannot renew a lease: %s", error)

    tasks.start_soon(keep, since)
    try:
        with block:
            yield lease
    finally:
        renewals.cancel()
        with anyio.move_on_after(_END_TIMEOUT_S, shield=True), suppress(LaminarError):
            await end(lease)
    if block.cancelled_caught:
        raise LeaseLostError(
            f"the lease was revoked, or could not be renewed within {duration_s:g} s"
        )
