"""Waiting for credit: in order, measured, and logged when it stalls."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from math import inf

import anyio

from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.support.watching import Wakeup

_log = logging.getLogger(__name__)


class SendStall:
    """One wait for credit, logged once if it lasts ``after_s``."""

    def __init__(self, channel: str, peer: str, after_s: float) -> None:
        self._what = channel, after_s, peer
        self._deadline = anyio.current_time() + after_s

    async def wait(self, progress: Wakeup, describe_failure: Callable[[], str] = str) -> None:
        """Wait for ``progress``; ``describe_failure`` is empty unless the connection is broken."""
        with anyio.CancelScope(deadline=self._deadline):
            await progress.wait()
            return
        self._deadline = inf
        cause = describe_failure() or (
            "its consumer is slow, is aligning a checkpoint, or has not started. Sending "
            "everything before receiving deadlocks: receive in another task or thread, or use "
            "node.shuffle()"
        )
        _log.warning("a send on %r has waited %g s for credit from %s: %s", *self._what, cause)


@asynccontextmanager
async def turn(channel: OutboundChannel, lock: anyio.Lock) -> AsyncIterator[None]:
    """Hold the lock of ``channel``, acquired in FIFO order."""
    with blocked(channel) if lock.locked() else nullcontext():
        await lock.acquire()
    try:
        yield
    finally:
        lock.release()


@contextmanager
def blocked(channel: OutboundChannel) -> Iterator[None]:
    """Count the duration of the block as time that a sender waits on ``channel``."""
    channel.blocked.begin(anyio.current_time())
    try:
        yield
    finally:
        channel.blocked.end(anyio.current_time())


@contextmanager
def waiting_on(channel: OutboundChannel) -> Iterator[None]:
    """Count the caller among the senders that later messages on ``channel`` must follow."""
    channel.waiting += 1
    try:
        yield
    finally:
        channel.waiting -= 1
