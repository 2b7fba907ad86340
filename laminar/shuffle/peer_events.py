"""Peer events: the connection states of a sender's or receiver's peers, and their watchers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from enum import Enum

from laminar.model import NodeId
from laminar.support.watching import Watchers


class PeerState(Enum):
    """A peer's connection state, as seen by one sender or receiver."""

    CONNECTED = "connected"
    DISCONNECTED = "disconnected"
    """The connection broke; the session waits for another one."""
    LEFT = "left"
    """The peer closed gracefully."""
    LOST = "lost"
    """The peer did not reconnect in time; its session has ended."""
    RESTARTED = "restarted"
    """The peer returned with a new incarnation; its old session has ended."""

    @property
    def dead(self) -> bool:
        """Whether the session is over."""
        return self in (PeerState.LEFT, PeerState.LOST, PeerState.RESTARTED)


@dataclass(frozen=True, slots=True)
class PeerEvent:
    """A peer's newest state."""

    peer: NodeId
    state: PeerState
    reason: str
    """The cause, or empty. For a connected peer, the cause of a failure that the watcher missed."""
    deaths: int
    """The number of the peer's ended sessions, including those that the watcher missed."""
    incarnation: int = 0
    """The peer's incarnation; 0 if it was never reached."""


class PeerStates:
    """The latest state of each peer. Only the ``dead_max`` most recent dead peers are kept."""

    def __init__(self, dead_max: int) -> None:
        self._events: dict[NodeId, PeerEvent] = {}
        self._watchers: Watchers[NodeId, PeerEvent] = Watchers()
        self._dead_max = dead_max

    def note(self, peer: NodeId, state: PeerState, reason: str = "", incarnation: int = 0) -> None:
        before = self._events.pop(peer, None)
        deaths = (before.deaths if before else 0) + state.dead
        self._events[peer] = event = PeerEvent(peer, state, reason, deaths, incarnation)
        self._watchers.changed(peer, event)
        self._forget_oldest()

    def __contains__(self, peer: NodeId) -> bool:
        return peer in self._events

    def is_connected(self, peer: NodeId) -> bool:
        event = self._events.get(peer)
        return event is not None and event.state is PeerState.CONNECTED

    def watch(self) -> AbstractAsyncContextManager[AsyncIterator[PeerEvent]]:
        """Follow the states of all peers, beginning with those known now.

        A watcher that lags gets one event for each peer that changed, the newest.
        """
        return self._watchers.watch(self._events)

    async def wait_dead(self, peer: NodeId) -> PeerEvent:
        """Wait until a session of ``peer`` is over; at once if that is its newest state.

        Returns the latest event, which may already describe the peer's next session.
        """
        known = self._events.get(peer)
        seen = known.deaths if known and not known.state.dead else 0
        async with self.watch() as events:
            while True:
                event = await anext(events)
                if event.peer == peer and event.deaths > seen:
                    return event

    def _forget_oldest(self) -> None:
        dead = [peer for peer, event in self._events.items() if event.state.dead]
        for peer in dead[: max(0, len(dead) - self._dead_max)]:
            del self._events[peer]
