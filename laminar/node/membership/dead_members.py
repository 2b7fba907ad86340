"""Tracks dead and departed members, and when they went. Pure.

A dead member is retained until it returns, even after discovery has removed it, so that its alert
does not resolve by itself.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import NodeId

DEAD_MAX: Final = 4096
"""Maximum members retained; the oldest are evicted first."""


class DeadMembers:
    """The members that are gone, each with the time at which it went."""

    def __init__(self, dead_kept_s: float) -> None:
        self._dead_kept_s = dead_kept_s
        self._gone: dict[NodeId, Member] = {}

    def note(self, member: Member, wall_s: float) -> None:
        """Record the state of ``member``, observed at the wall-clock time ``wall_s``."""
        known = self._gone.get(member.node)
        if known is not None and known.state is member.state:
            return
        self._gone.pop(member.node, None)
        if member.state.gone:
            self._gone[member.node] = replace(member, gone_at=wall_s)
            if len(self._gone) > DEAD_MAX:
                del self._gone[next(iter(self._gone))]

    def among(self, members: Mapping[NodeId, Member], wall_s: float) -> dict[NodeId, Member]:
        """Return ``members`` plus the retained dead ones, with ``gone_at`` filled in."""
        found, kept_since = dict(members), wall_s - self._dead_kept_s
        for node, dead in list(self._gone.items()):
            known = members.get(node)
            if known is not None:
                if known.state is dead.state:
                    found[node] = replace(known, gone_at=dead.gone_at)
            elif dead.state is MemberState.DEAD and (dead.gone_at or 0.0) > kept_since:
                found[node] = dead
            else:
                del self._gone[node]
        return found
