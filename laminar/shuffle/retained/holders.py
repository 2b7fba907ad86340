"""Makes calls to holders: pools the connections, repeats a call after a cut, and gives up.

Invariant: every call ends in one of three ways::

    answered   Its response is complete.
    lost       The holder has left, is dead, cannot be reached and is not known to be alive, or is
               silent for ``busy_timeout_s``. That raises :class:`HolderLostError`.
    failed     Any other cause, such as another key or an invalid response, raises a
               ``RemoteError``, because writing the outputs again would not help.

A connection has one call at a time, so no response waits for another. Each holder may have one
connection. More, for calls at the same time, are limited for each holder and in all.
"""

from __future__ import annotations

import errno
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import (
    ClosedError,
    HandshakeRefusedError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import NodeId
from laminar.net.link_failure import Symptom, symptom_of
from laminar.shuffle.retained.calls import Call
from laminar.shuffle.retained.connection import Connection, keepalive_of
from laminar.shuffle.retained.handle import Holder
from laminar.shuffle.retained.membership import HolderMembership
from laminar.support.backoff import backoff_s
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialler
from laminar.wire.keepalive import Keepalive, Verdict
from laminar.wire.messages import Purpose

_log = logging.getLogger(__name__)

CONNECTIONS_PER_HOLDER_MAX: Final = 16
EXTRA_CONNECTIONS_MAX: Final = 256
"""The connections beyond the first one of each holder."""

IDLE_S: Final = 60.0
EXTRA_IDLE_S: Final = 10.0
"""How long the last connection to a holder, and any other, stays open without a call."""

SUSPICION_S: Final = 10.0
"""The time in which the membership suspects a dead node."""

INVALID_RESPONSES_MAX: Final = 3

GONE: Final = "{} has died or left, or is no member of this cluster"

_LOCAL_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class HolderLostError(Exception):
    """The outputs of a holder count as lost. The message is the reason."""


@dataclass(slots=True, eq=False)
class Pool:
    """The connections to one holder. Any thread may call :meth:`take` and :meth:`release`."""

    connections: dict[Connection, None] = field(default_factory=dict)
    idle: deque[Connection] = field(default_factory=deque)
    count: int = 0
    """The connections that are open or being opened."""
    waiting: deque[anyio.Event] = field(default_factory=deque)
    responses: int = 0
    address_number: int = 0
    """Selects among the holder's addresses."""

    def take(self) -> Connection | None:
        """Claim an idle connection, if there is one."""
        try:
            connection = self.idle.pop()
        except IndexError:
            return None
        connection.idle_s = 0.0
        return connection

    def release(self, connection: Connection) -> None:
        """Return the connection of an answered call. :meth:`wake` must follow."""
        self.responses += 1
        self.idle.append(connection)

    def wake(self) -> None:
        """Let the next call that waits for a connection try again."""
        if self.waiting:
            self.waiting.popleft().set()


@dataclass(slots=True, eq=False)
class _Running:
    """A call that runs on the event loop."""

    call: Call
    pool: Pool
    connection: Connection | None
    scope: anyio.CancelScope
    error: Exception | None = None
    """Why the scope was cancelled."""
    keepalive: Keepalive | None = None
    reads: int = 0
    silent_s: float = 0.0

    def end(self, error: Exception) -> None:
        """Make the call raise ``error``."""
        self.error = self.error or error
        self.scope.cancel()


class Holders:
    """The holders that a process reads from. ``published`` looks up the address of a node."""

    def __init__(
        self,
        config: ShuffleConfig,
        dialler: Callable[[], Dialler],
        published: Callable[[NodeId], Awaitable[str]] | None,
        rng: random.Random,
    ) -> None:
        self.membership = HolderMembership(config.reconnect_timeout_s)
        self.pools: dict[Holder, Pool] = {}
        self.tick_s = config.keepalive_interval_s / 4
        self._config, self._dialler, self._published, self._rng = config, dialler, published, rng
        self._running: dict[_Running, None] = {}
        self._extra_count = 0

    async def run(self, call: Call, connection: Connection | None = None) -> None:
        """Complete ``call``, whose request may already be sent on a ``connection`` of its pool."""
        pool = self.pools.setdefault(call.holder, Pool())
        running = _Running(call, pool, connection, anyio.CancelScope())
        self._running[running] = None
        try:
            with running.scope:
                await self._repeat(running)
            if running.error is not None and running.scope.cancelled_caught:
                raise running.error
        finally:
            del self._running[running]
            running.error = None
            self._disconnect(running)
            pool.wake()

    async def _repeat(self, running: _Running) -> None:
        call, pool, config = running.call, running.pool, self._config
        budget, failures, invalid, began = DialBudget(config), 0, 0, anyio.current_time()
        while True:
            progress, addresses, is_new = (call.rows, pool.responses), 1, False
            try:
                connection = running.connection
                if connection is None:
                    if (connection := await self._idle_connection(pool)) is None:
                        addresses, is_new = 2 if call.holder.addr else 1, True
                        connection = await self._dial(call.holder, pool, budget)
                    running.connection, running.keepalive = connection, None
                    connected_at = anyio.current_time()
                    await connection.send(call)
                await connection.receive(call)
            except (StreamError, RemoteError) as error:
                was_connected = running.connection is not None
                self._disconnect(running)
                if was_connected and isinstance(error, ProtocolError):
                    if (invalid := invalid + 1) == INVALID_RESPONSES_MAX:
                        raise _invalid_response_error(call.holder.node, error) from error
                    continue
                if progress != (call.rows, pool.responses):
                    budget, failures, began = DialBudget(config), 0, anyio.current_time()
                if was_connected and not is_new:
                    self._close_idle(pool)  # they are probably as stale
                    continue
                if was_connected:
                    budget.failed(anyio.current_time() - connected_at, silent=False)
                failures += 1
                pool.address_number += not was_connected
                if failures < addresses and not was_connected:
                    continue
                if not was_connected:
                    self._check_dial_failure(call, error)
                if budget.exceeded_s is not None and not budget.allow_last_attempt():
                    raise await self._give_up(running, error, began, was_connected) from error
                pause_s = backoff_s(
                    failures, config.backoff_initial_s, config.backoff_max_s, self._rng
                )
                budget.spend(pause_s := budget.within(pause_s))
                await anyio.sleep(pause_s)
            else:
                running.connection = None
                pool.release(connection)
                return

    # -- connections -----------------------------------------------------------------------

    async def _idle_connection(self, pool: Pool) -> Connection | None:
        """Wait for an idle connection. Return ``None`` if the caller may open one instead."""
        while True:
            pool.waiting.append(event := anyio.Event())  # first: any thread may release one
            try:
                if (connection := pool.take()) is not None:
                    return connection
                has_room = self._extra_count < EXTRA_CONNECTIONS_MAX
                if not pool.count or (has_room and pool.count < CONNECTIONS_PER_HOLDER_MAX):
                    return None
                await event.wait()
            finally:
                if not event.is_set():
                    pool.waiting.remove(event)

    async def _dial(self, holder: Holder, pool: Pool, budget: DialBudget) -> Connection:
        self._count(pool, 1)
        try:
            published = ""
            if self._published is not None:
                # If the lookup fails, the address in the handle may do.
                with suppress(Exception), anyio.fail_after(self._config.dial_timeout_s):
                    published = await self._published(holder.node)
            addresses = [addr for addr in (published, holder.addr) if addr]
            if not addresses:
                budget.failed(0, silent=False)
                raise PeerUnreachableError(f"{holder.node} is no member of this cluster")
            addr = addresses[pool.address_number % len(addresses)]
            dialled = await self._dialler().dial(holder.node, addr, Purpose.FETCH, budget)
            pool.connections[connection := Connection(dialled.stream)] = None
            return connection
        except BaseException:
            self._count(pool, -1)
            raise

    def _count(self, pool: Pool, change: int) -> None:
        self._extra_count += max(0, pool.count + change - 1) - max(0, pool.count - 1)
        pool.count += change
        if change < 0:
            pool.wake()

    def _disconnect(self, running: _Running) -> None:
        if (connection := running.connection) is not None:
            running.connection = None
            self.discard(running.pool, connection)

    def discard(self, pool: Pool, connection: Connection) -> None:
        """Close a connection that is not idle. Idempotent."""
        if connection in pool.connections:
            del pool.connections[connection]
            connection.stream.close()
            self._count(pool, -1)

    def _close_idle(self, pool: Pool) -> None:
        while (connection := pool.take()) is not None:
            self.discard(pool, connection)

    def close(self) -> None:
        """Close the idle connections, and fail the running calls."""
        for pool in self.pools.values():
            self._close_idle(pool)
        for running in self._running:
            running.end(ClosedError("the node was closed during this call"))

    # -- failure detection -----------------------------------------------------------------

    def _check_dial_failure(self, call: Call, error: Exception) -> None:
        """Raise if ``error`` shows that no further attempt can succeed."""
        node, cause = call.holder.node, error.__cause__
        is_other_node = isinstance(error, ProtocolError) and error.reason == "identity"
        is_closed = is_other_node or symptom_of(error) is Symptom.REFUSED
        is_refusal = isinstance(cause, StreamUntrustedError) or not (
            is_other_node or isinstance(error, PeerUnreachableError)
        )
        if (
            self.membership.is_lost(node, call.incarnation)
            or (is_closed and self.membership.is_absent(node))
            or (is_refusal and self.membership.is_gone(node, call.incarnation))
        ):
            self.membership.confirm_loss(node, call.incarnation)
            raise HolderLostError(GONE.format(node)) from error
        if isinstance(error, HandshakeRefusedError) and ": purpose: " in str(error):
            raise HolderLostError(f"{node} has no retained output") from error
        if is_refusal:
            detail = cause.detail if isinstance(cause, StreamUntrustedError) else error
            raise HandshakeRefusedError(f"cannot read from {node}: {detail}", peer=node) from error

    async def _give_up(
        self, running: _Running, cause: Exception, began: float, has_answered: bool
    ) -> Exception:
        """Decide whether the holder is lost. The calls that wait for it end in the same way."""
        node, membership = running.call.holder.node, self.membership
        while membership.is_alive(node) and anyio.current_time() < began + SUSPICION_S:
            await anyio.sleep(self.tick_s)
        why = f"after {anyio.current_time() - began:.0f} s of trying: {cause}"
        error: Exception = HolderLostError(f"{node} is unreachable {why}")
        if has_answered or membership.is_alive(node) or _is_local_fault(cause):
            error = PeerUnreachableError(f"cannot read from {node}, which is up, {why}", peer=node)
        elif membership.is_absent(node):  # later calls need not wait again
            membership.confirm_loss(node, running.call.incarnation)
        for other in self._running:
            if other.pool is running.pool and other.connection is None and other is not running:
                other.end(error)
        return error

    def check(self) -> None:
        """Call this once per ``tick_s``. Ticks do not blame a holder for a pause of this process."""
        self.membership.advance(self.tick_s)
        for running in self._running:
            self._check_call(running)
        busy = {each for running in self._running for each in (running.pool, running.connection)}
        for holder, pool in list(self.pools.items()):
            for connection in [each for each in pool.connections if each not in busy]:
                self._check_unused(pool, connection)
            pool.wake()  # the limit for all holders may have room again
            if not pool.count and pool not in busy:
                del self.pools[holder]

    def _check_unused(self, pool: Pool, connection: Connection) -> None:
        connection.idle_s += self.tick_s
        limit_s = EXTRA_IDLE_S if pool.count > 1 else IDLE_S
        if connection.idle_s >= limit_s:
            try:
                pool.idle.remove(connection)
            except ValueError:  # a thread has just taken it, or has lost it in an interrupt
                if connection.idle_s < 2 * limit_s:
                    return
            self.discard(pool, connection)

    def _check_call(self, running: _Running) -> None:
        config, call, connection = self._config, running.call, running.connection
        node, silent_s = call.holder.node, running.silent_s
        reads = running.pool.responses if connection is None else connection.reads
        has_progress = reads != running.reads and running.keepalive is not None
        running.reads = reads
        running.silent_s = 0.0 if has_progress else silent_s + self.tick_s
        if running.keepalive is None:
            running.keepalive = keepalive_of(config, self.tick_s)
        running.keepalive.received = has_progress or connection is None
        if not call.is_wanted():
            running.end(ClosedError("the read has ended"))
        elif silent_s and not has_progress and self.membership.is_lost(node, call.incarnation):
            running.end(HolderLostError(GONE.format(node)))
        elif silent_s >= config.busy_timeout_s:
            reason = f"{node} has not answered within busy_timeout_s ({silent_s:g} s)"
            running.end(HolderLostError(reason))
        elif connection is not None:
            heard = connection.stream.host_heard() is not False
            if running.keepalive.check(anyio.current_time(), host_responded=heard) is Verdict.DEAD:
                connection.stream.close()  # the call then dials again
        if silent_s < config.stall_warning_s <= running.silent_s:
            _log.warning(
                "a read has waited %g s for %s: that node or its disk is stalled, or unreachable",
                config.stall_warning_s,
                node,
            )


def _invalid_response_error(node: NodeId, error: ProtocolError) -> ProtocolError:
    if error.reason == "arrow":
        return ProtocolError(error.reason, error.detail, peer=node)
    detail = f"{node} sent an invalid response ({error.detail}): see its log, and check the network"
    return ProtocolError(error.reason, detail, peer=node)


def _is_local_fault(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__
    return error is not None and error.errno in _LOCAL_ERRORS
