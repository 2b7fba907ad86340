"""The driver of :mod:`laminar.node.events`: logs the events of a node.

They go to the logger ``laminar.node``, as warnings if an operator may need to act. Each record
carries its :class:`~laminar.node.events.Event` as ``record.event``, for structured logging.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from laminar.model import NodeId
from laminar.node.events import Event, EventLog
from laminar.node.membership.interface import Membership
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

if TYPE_CHECKING:
    from laminar.cluster.gossip.agent import GossipAgent

POLL_INTERVAL_S: Final = 1.0
"""Interval at which the refusal counters are polled."""

T = TypeVar("T")

_logger: Final = logging.getLogger("laminar.node")


def log(event: Event | None) -> None:
    """Log ``event``, if there is one."""
    if event is not None:
        level = logging.WARNING if event.warns else logging.INFO
        _logger.log(level, "%s", event.text, extra={"event": event})


class EventLogger:
    """Logs the events of one node while :meth:`run` is running."""

    def __init__(
        self,
        own: NodeId,
        membership: Membership,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        agent: GossipAgent | None,
    ) -> None:
        self._own = own
        self._events = EventLog(own, anyio.current_time())
        self._membership = membership
        self._sender = sender
        self._receiver = receiver
        self._agent = agent

    async def run(self) -> None:
        """Log until cancelled."""
        events = self._events
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_follow, self._membership.watch_members(), events.member)
            tasks.start_soon(_follow, self._sender.watch_peers(), events.peer)
            tasks.start_soon(_follow, self._receiver.watch_peers(), events.peer)
            while True:
                await anyio.sleep(POLL_INTERVAL_S)
                self._poll(anyio.current_time())

    def refusals(self) -> tuple[str, ...]:
        """Describe all refusals since the node started."""
        return tuple(event.text for event in self._refusals(EventLog(self._own, 0.0), 0.0))

    def _poll(self, now: float) -> None:
        """Log the refusals since the last poll, and warn if the node is isolated."""
        log(self._events.check_isolation(self._membership.members(), now))
        for event in self._refusals(self._events, now):
            log(event)

    def _refusals(self, events: EventLog, now: float) -> Iterator[Event]:
        yield from events.refusals("connections_refused", self._receiver.drops, now)
        if (agent := self._agent) is not None:
            sources, drops = agent.seal_statistics().refused_from, agent.statistics().drops
            yield from events.refusals("datagrams_refused", drops, now, sources)
            yield from events.refusals("network_errors", agent.network_errors, now)


async def _follow(
    watch: AbstractAsyncContextManager[AsyncIterator[T]], note: Callable[[T], Event | None]
) -> None:
    async with watch as changes:
        async for change in changes:
            log(note(change))
