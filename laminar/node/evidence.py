"""Liveness evidence about other nodes, from the data connections. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import NodeId

ASKED_S: Final = 60.0


class Evidence:
    """Detects the peers that have shown activity since the last poll."""

    def __init__(self) -> None:
        self._heard_at: dict[NodeId, float] = {}

    def look(self, *heard_at: Mapping[NodeId, float]) -> list[NodeId]:
        """Return the peers heard from since the last call.

        ``heard_at`` has the time of each peer's last traffic, as seen by the sender and the
        receiver.
        """
        latest: dict[NodeId, float] = {}
        for each in heard_at:
            for peer, at in each.items():
                latest[peer] = max(at, latest.get(peer, at))
        fresh = [peer for peer, at in latest.items() if at != self._heard_at.get(peer)]
        self._heard_at = latest
        return fresh


class Silent:
    """Selects the peers to probe over another channel because gossip does not hear from them.

    A suspected peer is probed for a while; otherwise it would be suspected again as soon as its
    last response expires.
    """

    def __init__(self) -> None:
        self._asked_until: dict[NodeId, float] = {}

    def look(self, members: Iterable[Member], now: float) -> list[NodeId]:
        """Return the peers to probe at ``now``."""
        for member in members:
            if member.state is MemberState.SUSPECT:
                self._asked_until[member.node] = now + ASKED_S
            elif member.state is not MemberState.ALIVE:
                self._asked_until.pop(member.node, None)
        self._asked_until = {node: at for node, at in self._asked_until.items() if at > now}
        return list(self._asked_until)
