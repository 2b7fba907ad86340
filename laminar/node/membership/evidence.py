"""Liveness evidence about other nodes, from the data connections. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import NodeId

PROBE_S: Final = 60.0


class Evidence:
    """Detects the peers that have shown activity since the last poll."""

    def __init__(self) -> None:
        self._received_at: dict[NodeId, float] = {}

    def active_peers(self, *received_at: Mapping[NodeId, float]) -> list[NodeId]:
        """Return the peers heard from since the last call.

        ``received_at`` has the time of each peer's last traffic, as seen by the sender and the
        receiver.
        """
        latest: dict[NodeId, float] = {}
        for times_by_peer in received_at:
            for peer, at in times_by_peer.items():
                latest[peer] = max(at, latest.get(peer, at))
        fresh = [peer for peer, at in latest.items() if at != self._received_at.get(peer)]
        self._received_at = latest
        return fresh


class Silent:
    """Selects the peers to probe over another channel because gossip does not hear from them.

    A suspected peer is probed for a while; otherwise it would be suspected again as soon as its
    last response expires.
    """

    def __init__(self) -> None:
        self._probed_until: dict[NodeId, float] = {}

    def peers_to_probe(self, members: Iterable[Member], now: float) -> list[NodeId]:
        """Return the peers to probe at ``now``."""
        for member in members:
            if member.state is MemberState.SUSPECT:
                self._probed_until[member.node] = now + PROBE_S
            elif member.state is not MemberState.ALIVE:
                self._probed_until.pop(member.node, None)
        self._probed_until = {node: at for node, at in self._probed_until.items() if at > now}
        return list(self._probed_until)
