"""Makes calls to holders: repeats a call after a cut, and decides when to give up.

Invariant: every call ends in one of three ways::

    answered   Its response is complete.
    lost       The holder has left, is dead, cannot be reached and is not known to be alive, or is
               silent for ``busy_timeout_s``. That raises :class:`HolderLostError`.
    failed     Any other cause, such as another key or an invalid response, raises a
               ``RemoteError``, because writing the outputs again would not help.
"""

from __future__ import annotations

import errno
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Final

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import (
    ClosedError,
    ConfigError,
    HandshakeRefusedError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import NodeId
from laminar.net.link_failure import Symptom, symptom_of
from laminar.net.tls import TlsAlertError
from laminar.shuffle.fetch.call import Call
from laminar.shuffle.fetch.connection import Connection, is_dead, keepalive_of
from laminar.shuffle.fetch.membership import HolderMembership
from laminar.shuffle.fetch.messages import invalid_data_error
from laminar.shuffle.fetch.pool import Pool, Pools
from laminar.support.backoff import backoff_s
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialler
from laminar.wire.keepalive import Keepalive
from laminar.wire.messages import Purpose

_log = logging.getLogger(__name__)

INVALID_RESPONSES_MAX: Final = 3

GONE: Final = "{} has died or left, or is no member of this cluster"

_LOCAL_ERRORS: Final = (
    errno.EMFILE,
    errno.ENFILE,
    errno.ENOBUFS,
    errno.ENOMEM,
    errno.EADDRNOTAVAIL,
)


class HolderLostError(Exception):
    """The outputs of a holder count as lost. The message is the reason."""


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
    budget: DialBudget | None = None
    """For the attempts since the holder last made :attr:`progress`."""
    progress: tuple[int, int] = (0, 0)
    failures: int = 0
    dials: int = 0
    addresses: int = 1
    failing_since: float = 0.0
    has_answered: bool = False
    """Whether a handshake succeeded at the end of the budget. The last attempt may be too short."""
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
        self.pools = Pools()
        self.tick_s = config.keepalive_interval_s / 4
        self._config, self._dialler, self._published, self._rng = config, dialler, published, rng
        self.on_doubt: Callable[..., None] = lambda _, *, is_doubtful: None
        """Told of a holder that has failed an attempt or is stalled, and of one that answers."""
        self._running: dict[_Running, None] = {}

    async def run(self, call: Call, connection: Connection | None = None) -> None:
        """Complete ``call``, whose request may already be sent on a ``connection`` of its pool."""
        node, _, cluster = call.holder
        if cluster not in (self._config.cluster, ""):
            raise HandshakeRefusedError(
                f"{node} is in the cluster {cluster!r}, not {self._config.cluster!r}: pass its "
                "outputs alone to laminar.read_shuffle or laminar.drop_outputs",
                peer=node,
            )
        pool = self.pools.by_holder.setdefault(call.holder, Pool())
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
            self.pools.discard(pool, running.connection)
            pool.wake()

    async def _repeat(self, running: _Running) -> None:
        call, pool, invalid_responses = running.call, running.pool, 0
        while True:
            is_sent, began = running.connection is not None, anyio.current_time()
            connection = running.connection = running.connection or await self._connect(running)
            is_new = not (is_sent or connection.reads)
            try:
                if not is_sent:
                    running.keepalive, began = None, anyio.current_time()
                    await connection.send(call)
                await connection.receive(call)
            except (ProtocolError, StreamError) as error:
                running.connection = None
                self.pools.discard(pool, connection)
                if isinstance(error, ProtocolError):
                    if (invalid_responses := invalid_responses + 1) == INVALID_RESPONSES_MAX:
                        raise _invalid_response_error(call.holder.node, error) from error
                elif is_new:
                    self._budget(running).failed(anyio.current_time() - began, silent=False)
                    await self._back_off(running, error, has_answered=True)
                else:
                    self.pools.close_idle(pool)  # they are probably as stale
            else:
                running.connection = None
                pool.release(connection)
                self.membership.reached(call.holder.node)
                self.on_doubt(call.holder, is_doubtful=False)
                return

    async def _connect(self, running: _Running) -> Connection:
        """Get a connection. A failure counts only once each address of the holder was tried."""
        running.dials = 0
        while True:
            try:
                dial, is_urgent = partial(self._dial, running), running.call.is_urgent
                return await self.pools.connection(running.pool, dial, is_urgent=is_urgent)
            except RemoteError as error:
                running.dials += 1
                if running.dials >= running.addresses:
                    self._check_dial_failure(running.call, error)
                    await self._back_off(running, error, has_answered=False)

    async def _dial(self, running: _Running) -> Connection:
        (node, handle_addr, _), budget, published = running.call.holder, self._budget(running), ""
        if self._published is not None:
            try:
                with anyio.fail_after(self._config.dial_timeout_s):
                    published = await self._published(node)
            except Exception as error:
                if not handle_addr:
                    budget.failed(0, silent=False)
                    raise PeerUnreachableError(f"cannot look up its address: {error!r}") from error
        if not (addresses := [addr for addr in dict.fromkeys([published, handle_addr]) if addr]):
            raise ConfigError(f"this handle of 0.7.0 has no address of {node}: read it with a node")
        addresses.sort(key=lambda addr: addr != running.pool.addr)
        addr, running.addresses = addresses[running.dials % len(addresses)], len(addresses)
        dialled = await self._dialler().dial(node, addr, Purpose.FETCH, budget)
        running.pool.addr = addr
        self.membership.reached(node)
        return Connection(dialled.stream)

    def _budget(self, running: _Running) -> DialBudget:
        """Return the time that is left. Rows for this call, or for any other, renew it."""
        progress = running.call.rows, running.pool.responses
        if running.budget is None or progress != running.progress:
            running.budget, running.progress = DialBudget(self._config), progress
            running.failures, running.failing_since = 0, anyio.current_time()
            running.has_answered = False
        return running.budget

    async def _back_off(self, running: _Running, cause: Exception, *, has_answered: bool) -> None:
        self.on_doubt(running.call.holder, is_doubtful=True)
        budget, config = self._budget(running), self._config
        limits = config.backoff_initial_s, config.backoff_max_s
        pause_s = budget.within(backoff_s(running.failures, *limits, self._rng))
        budget.spend(pause_s)
        running.failures += 1
        await anyio.sleep(pause_s)
        if budget.exceeded_s is not None:
            running.has_answered |= has_answered
            if not budget.allow_last_attempt():
                raise await self._give_up(running, cause) from cause

    def close(self) -> None:
        """Close the idle connections, and fail the running calls."""
        for pool in self.pools.by_holder.values():
            self.pools.close_idle(pool)
        for running in self._running:
            running.end(ClosedError("the node was closed during this call"))

    # -- failure detection -----------------------------------------------------------------

    def _check_dial_failure(self, call: Call, error: Exception) -> None:
        """Raise if ``error`` shows that no further attempt can succeed."""
        node, cause = call.holder.node, error.__cause__
        refused_for = error.reason if isinstance(error, HandshakeRefusedError) else ""
        is_other_node = refused_for == "cluster" or (
            isinstance(error, ProtocolError) and error.reason in ("identity", "certificate")
        )
        is_closed = is_other_node or symptom_of(error) is Symptom.REFUSED
        is_untrusted = isinstance(cause, StreamUntrustedError | TlsAlertError)
        is_refusal = is_untrusted or not (is_other_node or isinstance(error, PeerUnreachableError))
        if (
            self.membership.is_lost(node, call.incarnation)
            or (is_closed and self.membership.is_absent(node))
            or (is_refusal and self.membership.is_gone(node, call.incarnation))
        ):
            self.membership.confirm_loss(node, call.incarnation)
            raise HolderLostError(GONE.format(node)) from error
        if refused_for == "purpose":
            raise HolderLostError(f"{node} has no retained output") from error
        if is_refusal:
            detail = cause.detail if isinstance(cause, StreamUntrustedError) else error
            raise HandshakeRefusedError(f"cannot read from {node}: {detail}", peer=node) from error

    async def _give_up(self, running: _Running, cause: Exception) -> Exception:
        """Decide whether the holder is lost. The calls that wait for it end in the same way."""
        node, membership, began = running.call.holder.node, self.membership, running.failing_since
        for _ in range(ceil((began + membership.suspicion_s - anyio.current_time()) / self.tick_s)):
            if membership.is_alive(node):
                await anyio.sleep(self.tick_s)
        why = f"after {anyio.current_time() - began:.0f} s of trying: {cause}"
        error: Exception = HolderLostError(f"{node} is unreachable {why}")
        if running.has_answered or membership.is_alive(node) or _is_local_fault(cause):
            error = PeerUnreachableError(f"cannot read from {node}, which is up, {why}", peer=node)
        elif membership.is_absent(node):  # later calls need not wait again
            membership.confirm_loss(node, running.call.incarnation)
        for other in self._running:
            if other.pool is running.pool and other.connection is None and other is not running:
                other.end(error)
        return error

    def may_be_lost(self, call: Call) -> bool:
        """Return whether ``call`` waits for a host that does not accept, and nothing else tells."""
        node = call.holder.node
        if self.membership.is_alive(node) or self.membership.is_lost(node, call.incarnation):
            return False
        return any(
            running.connection is None and not (running.budget and running.budget.accepted)
            for running in self._running
            if running.call is call
        )

    def check(self) -> None:
        """Call this once per ``tick_s``. With ticks, a pause of this process blames no holder."""
        self.membership.advance(self.tick_s)
        for running in self._running:
            self._check_call(running)
        busy = {used for running in self._running for used in (running.pool, running.connection)}
        self.pools.expire(self.tick_s, busy)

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
        elif connection is not None and is_dead(connection.stream, running.keepalive):
            connection.stream.close()  # the call then dials again
        if silent_s < config.stall_warning_s <= running.silent_s:
            self.on_doubt(call.holder, is_doubtful=True)
            _log.warning(
                "a read has waited %g s for %s: that node or its disk is stalled, or unreachable",
                config.stall_warning_s,
                node,
            )


def _invalid_response_error(node: NodeId, error: ProtocolError) -> ProtocolError:
    if error.reason == "arrow":
        return invalid_data_error(f"an output on {node}", error, node)
    detail = f"{node} sent an invalid response ({error.detail}): see its log, and check the network"
    return ProtocolError(error.reason, detail, peer=node)


def _is_local_fault(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__
    return error is not None and error.errno in _LOCAL_ERRORS
