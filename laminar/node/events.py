"""The event log of a node: event types and their messages. Pure.

Its inputs are the current members, peer states and counters. Each change is reported once. Each
refusal reason is reported immediately, and then at most every ``REPEAT_S``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import NodeId
from laminar.shuffle.peer_events import PeerEvent, PeerState
from laminar.wire.frames import TOO_OLD_ADVICE

REPEAT_S: Final = 60.0
"""Minimum interval between reports of the same reason."""

ISOLATED_S: Final = 5.0
"""Time without a live peer after which a node reports that it is isolated."""

DATAGRAMS: Final[Mapping[str, str]] = {
    "cluster": (
        "from another cluster: the sender has this node as a seed, but a different --cluster"
    ),
    "unsealed": "without a key, but this node requires one: give all nodes the same --keys",
    "key": "encrypted with an unknown key: all nodes need the same --keys, or the same user",
    "version": "with an incompatible gossip version: run the same Laminar version on all nodes",
    "forged": "that failed authentication (corrupt or forged)",
    "malformed": "that are not Laminar gossip",
    "short": "that are not Laminar gossip",
    "size": "larger than datagram_bytes_max",
    "sender": "from a sender with no valid name",
}
"""The drop reasons worth reporting; duplicate and late datagrams are normal."""

CONNECTIONS: Final[Mapping[str, str]] = {
    "cluster": "from another cluster: the peer has a different --cluster",
    "key": "without a matching key: all nodes need the same --keys, or the same user",
    "certificate": "whose certificate is not trusted, or names another node",
    "tls": "with encryption on one side only: all nodes need the same --keys and encryption",
    "magic": "from a client that is not Laminar, or that encrypts while this node does not",
    "version": "with an incompatible protocol version: run the same Laminar version on all nodes",
    "release": f"from a node of Laminar 0.3.0 or older: {TOO_OLD_ADVICE}",
    "identity": "using this node's own id",
    "peers": "because peers_max was reached",
    "connections": "because connections_max was reached",
    "handshakes": "because handshakes_max was reached",
    "rate": "because handshakes_per_s was exceeded",
}

NETWORK: Final[Mapping[str, str]] = {
    "resolve": "a DNS name of a seed or member could not be resolved",
    "send": "the operating system failed to send a datagram",
    "receive": "the operating system reported an error while receiving datagrams",
}

REFUSALS: Final[Mapping[str, Mapping[str, str]]] = {
    "datagrams_refused": DATAGRAMS,
    "connections_refused": CONNECTIONS,
    "network_errors": NETWORK,
}
"""The events that report counters, with the message for each reason."""

STATE_EVENTS: Final[Mapping[MemberState, tuple[str, str]]] = {
    MemberState.SUSPECT: ("suspected", "is suspected: it is not responding"),
    MemberState.DEAD: ("died", "is dead: it was suspected and did not respond"),
    MemberState.LEFT: ("left", "has left"),
}

WARNINGS: Final = frozenset(
    (
        "alone",
        "link_failed",
        "not_ready",
        "renewed",
        "suspected",
        "died",
        "peer_lost",
        "peer_restarted",
        "shards_failed",
        *REFUSALS,
    ),
)


@dataclass(frozen=True, slots=True)
class Event:
    """One entry of the event log."""

    event: str
    """The event type, a short stable code."""
    text: str
    """The human-readable message."""
    node: str | None = None
    """The member or peer that the event concerns, if any."""
    addr: str | None = None
    incarnation: int | None = None
    restarted: bool | None = None
    """Whether the node has a new incarnation."""
    reason: str | None = None
    """The reason for a refusal, a short stable code."""
    count: int | None = None
    """Occurrences since the last report."""

    @property
    def warns(self) -> bool:
        """Whether an operator may need to act."""
        return self.event in WARNINGS


class EventLog:
    """Turns one node's observations into events, and tracks what was already reported."""

    def __init__(self, own: NodeId, now: float) -> None:
        self._own = own
        self._incarnation: int | None = None
        self._members: dict[NodeId, Member] = {}
        """The last reported state of each other member."""
        self._isolated_at = now + ISOLATED_S
        self._reported: dict[tuple[str, str], tuple[int, float]] = {}
        """The count and time of the last report, by refusal kind and reason."""

    def member(self, member: Member) -> Event | None:
        """Return the event for the new state of ``member``, if any."""
        if member.node == self._own:
            return self._self(member)
        before = self._members.get(member.node)
        event = self._other(before, member)
        if event is not None:
            self._members[member.node] = replace(member, addr=event.addr)
        return event

    def check_isolation(self, members: Mapping[NodeId, Member], now: float) -> Event | None:
        """Return an event if the node is isolated. Call it periodically with all members.

        Members missing from ``members`` are dropped once their death or departure has been
        reported.
        """
        for node in self._members.keys() - members.keys():
            if self._members[node].state.gone:
                del self._members[node]
        if not self._is_isolated(members):
            self._isolated_at = now + ISOLATED_S
        if now < self._isolated_at:
            return None
        self._isolated_at = now + REPEAT_S
        text = f"no other node responds to {self._own}; run `laminar doctor`"
        return Event("alone", text)

    def _is_isolated(self, members: Mapping[NodeId, Member]) -> bool:
        """Whether this node is still joining, or knows other members but none that is alive."""
        own = members.get(self._own)
        if own is not None and own.state is MemberState.JOINING:
            return True
        others = {member.state for node, member in members.items() if node != self._own}
        return bool(others - {MemberState.LEFT}) and MemberState.ALIVE not in others

    def peer(self, event: PeerEvent) -> Event | None:
        """Return the event for the new state of a data plane peer, if any."""
        if event.state is PeerState.RESTARTED:
            text = f"{event.peer} restarted: data in flight to or from it is lost"
            return Event("peer_restarted", text, node=event.peer)
        if event.state is PeerState.LOST:
            return Event("peer_lost", event.reason, node=event.peer)
        return None

    def refusals(
        self,
        kind: str,
        counts: Mapping[str, int],
        now: float,
        sources: Mapping[str, str] = MappingProxyType({}),
    ) -> Iterator[Event]:
        """Yield the due events of one kind of :data:`REFUSALS`, given the total counts by reason.

        ``sources`` has the most recent source address for each reason.
        """
        for reason, why in REFUSALS[kind].items():
            total, source = counts.get(reason, 0), sources.get(reason)
            reported, at = self._reported.get((kind, reason), (0, -REPEAT_S))
            if total > reported and now >= at + REPEAT_S:
                self._reported[kind, reason] = total, now
                text = _refusal(kind, why, total - reported, source)
                yield Event(kind, text, addr=source, reason=reason, count=total - reported)

    def _self(self, member: Member) -> Event | None:
        before, self._incarnation = self._incarnation, int(member.incarnation)
        if before in (None, self._incarnation):
            return None
        text = (
            f"{member.node} increased its incarnation: another process has used its id, or its "
            "clock moved backwards"
        )
        return _of(member, "renewed", text, member.addr)

    def _other(self, before: Member | None, member: Member) -> Event | None:
        node, state, addr = member.node, member.state, member.addr
        if state is MemberState.ALIVE:
            return self._alive(before, member) if addr is not None else None
        if before is None or state is MemberState.JOINING or state is before.state:
            return None  # already reported, still joining, or gone before this node joined
        word, text = STATE_EVENTS[state]
        return _of(member, word, f"{node} {text} ({before.addr})", before.addr)

    def _alive(self, before: Member | None, member: Member) -> Event | None:
        node, addr = member.node, member.addr
        if before is None:
            return _of(member, "joined", f"{node} has joined at {addr}", addr)
        restarted = member.incarnation != before.incarnation
        if before.state.gone:
            text = f"{node} has rejoined at {addr}" + (", restarted" if restarted else "")
            return _of(member, "returned", text, addr, restarted)
        if restarted:
            return _of(member, "restarted", f"{node} has restarted at {addr}", addr, restarted)
        if before.state is not MemberState.ALIVE:
            return _of(member, "recovered", f"{node} has recovered at {addr}", addr)
        if before.addr != addr:
            return _of(member, "moved", f"{node} has moved to {addr}", addr)
        return None


def _refusal(kind: str, why: str, count: int, source: str | None) -> str:
    if kind == "network_errors":
        return why + (f" ({count} times)" if count > 1 else "")
    nouns = kind.removesuffix("s_refused") + ("" if count == 1 else "s")
    at = f" (most recently from {source})" if source else ""
    return f"refused {count} {nouns}{at} {why}"


def _of(
    member: Member, event: str, text: str, addr: str | None, restarted: bool | None = None
) -> Event:
    incarnation = int(member.incarnation)
    return Event(event, text, member.node, addr, incarnation, restarted)
