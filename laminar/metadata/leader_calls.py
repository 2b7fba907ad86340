"""``LeaderCalls``: sends requests to the Raft leader, and retries until one is answered."""

from __future__ import annotations

import logging
import random
from collections.abc import Iterable
from contextlib import AsyncExitStack
from itertools import count
from typing import Final, Self

import anyio
from anyio.abc import TaskGroup

from laminar.bus.bus import Bus
from laminar.errors import Backpressure, ClosedError, PeerUnreachableError, ProtocolError
from laminar.metadata.messages import (
    Answer,
    Follow,
    LeaderRequest,
    NotLeading,
    Renew,
    decode_answer,
    encode,
)
from laminar.metadata.server import ANSWERS, REQUESTS
from laminar.metadata.state_reader import FOLLOW_S
from laminar.model import NodeId
from laminar.net.tasks import leave
from laminar.support.backoff import backoff_s

_ATTEMPT_S: Final = 1.0
"""Timeout of one attempt, after which the request is retried."""

_RENEWAL_ATTEMPT_S: Final = 0.25
"""The same for a lease renewal, which has to find a new leader before the lease expires."""

_PAUSE_S: Final = 0.01, 0.2
"""Initial and maximum backoff between attempts."""

_log = logging.getLogger(__name__)


class _PendingRequest:
    """A pending request, last sent to ``peer``. A response to any of its attempts is accepted."""

    def __init__(self, peer: NodeId) -> None:
        self.peer = peer
        self.answer: Answer | None = None
        """``None`` when the connection to ``peer`` has ended."""
        self.over = anyio.Event()

    def give(self, peer: NodeId, answer: Answer | None) -> None:
        if self.answer is None or isinstance(self.answer, NotLeading):  # keep the leader's reply
            self.peer, self.answer = peer, answer
        self.over.set()


class LeaderCalls:
    """See :class:`~laminar.metadata.client.Calls`.

    ``voters`` redirect requests to their leader; the first is tried first.
    """

    advice = "a majority of the voters must be running and connected; see `laminar status`"

    def __init__(self, bus: Bus, voters: Iterable[NodeId], rng: random.Random) -> None:
        self._bus, self._voters, self._rng = bus, tuple(voters), rng
        self._leader: NodeId | None = None
        """The leader, if known."""
        self._numbers = count(rng.getrandbits(32))
        """Request ids. They start at random, so that they differ between incarnations."""
        self._pending: dict[int, _PendingRequest] = {}
        self._stack = AsyncExitStack()
        self._closed = False

    async def __aenter__(self) -> Self:
        self.tasks: TaskGroup = await self._stack.enter_async_context(anyio.create_task_group())
        self.tasks.start_soon(self._listen)
        self.tasks.start_soon(self._follow_connections)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._closed = True
        for pending in self._pending.values():
            pending.give(pending.peer, None)
        self.tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    async def call(self, request: LeaderRequest) -> tuple[Answer, bool]:
        """See :class:`~laminar.metadata.client.Calls`. It waits while there is no leader."""
        timeout_s = _RENEWAL_ATTEMPT_S if isinstance(request, Renew) else _ATTEMPT_S
        if isinstance(request, Follow) and request.waits:
            timeout_s += FOLLOW_S
        number = next(self._numbers)
        pending = self._pending[number] = _PendingRequest(self._voters[0])
        silent: NodeId | None = None
        try:
            for attempt in count():
                if self._closed:
                    raise ClosedError(
                        "the metadata store must be used inside its node's `async with` block"
                    )
                if not pending.over.is_set():
                    # A second timeout on a frozen leader could cost the caller its lease.
                    voters = [voter for voter in self._voters if voter != silent] or self._voters
                    pending.peer = self._leader or voters[attempt % len(voters)]
                    self._send(number, request, pending)
                    with anyio.move_on_after(timeout_s):
                        await pending.over.wait()
                peer, answer = pending.peer, pending.answer
                silent = peer if answer is None else None
                pending.answer, pending.over = None, anyio.Event()
                if answer is not None and not isinstance(answer, NotLeading):
                    self._leader = peer
                    return answer, attempt == 0
                self._leader = None if answer is None or answer.leader == peer else answer.leader
                if attempt or self._leader is None:
                    await anyio.sleep(backoff_s(attempt, *_PAUSE_S, self._rng))
        finally:
            del self._pending[number]
        raise ClosedError("unreachable")

    def _send(self, number: int, request: LeaderRequest, pending: _PendingRequest) -> None:
        try:
            self._bus.try_send(pending.peer, REQUESTS, encode(number, request))
        except (Backpressure, PeerUnreachableError):
            pending.give(pending.peer, None)

    async def _listen(self) -> None:
        async for peer, payload in self._bus.subscribe(ANSWERS):
            try:
                number, answer = decode_answer(peer, payload)
            except ProtocolError as error:
                _log.warning("rejected a metadata response: %s", error)
                continue
            if number in self._pending:
                self._pending[number].give(peer, answer)

    async def _follow_connections(self) -> None:
        """Fail an attempt as soon as its connection closes."""
        async with self._bus.watch_peers() as events:
            async for event in events:
                if not event.connected:
                    for pending in self._pending.values():
                        if pending.peer == event.peer and not pending.over.is_set():
                            pending.give(event.peer, None)
