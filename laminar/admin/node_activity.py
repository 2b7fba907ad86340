"""Converts a node's statistics to the activity shown on its dashboard. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from laminar.admin.overview import Activity, Figure, Headline, Wait, WorkerRow
from laminar.admin.statistics import NodeStatistics
from laminar.cluster.gossip.member import MemberState
from laminar.errors import NAMED_MAX
from laminar.model import NodeId
from laminar.shuffle.statistics import ChannelStatistics

FULL: Final = 0.8
"""Fraction in use at which a window counts as full: the next batch may not fit."""


def node_activity(node: NodeStatistics) -> Activity:
    """The activity of a node, and of its peers as it sees them."""
    names = sorted({*node.members, *node.sender.peers, *node.receiver.peers, node.node})
    sent = {peer: link.bytes_sent for peer, link in node.sender.peers.items()}
    unencoded = {peer: link.bytes_unencoded for peer, link in node.sender.peers.items()}
    received = {
        peer: sum(channel.bytes for channel in session.channels.values())
        for peer, session in node.receiver.peers.items()
    }
    unconsumed = {
        peer: sum(channel.window_used_bytes for channel in session.channels.values())
        for peer, session in node.receiver.peers.items()
    }
    # Fetches are not counted by peer, so they show only in the node's totals.
    sent[node.node] = sum(sent.values()) + node.retained.served_wire_bytes
    unencoded[node.node] = sum(unencoded.values()) + node.retained.served_bytes
    received[node.node] = sum(received.values()) + node.retained.fetched_bytes
    unconsumed[node.node] = sum(unconsumed.values())
    return Activity(
        headline=Headline(f"node {node.node}", "running", node.uptime_s),
        totals=(
            Figure("sent", sent[node.node], "bytes"),
            Figure("before compression", unencoded[node.node], "bytes"),
            Figure("received", received[node.node], "bytes"),
        ),
        workers=tuple(
            WorkerRow(
                name,
                _state(node, name),
                (
                    Figure("sent", sent.get(name, 0), "bytes"),
                    Figure("before compression", unencoded.get(name, 0), "bytes"),
                    Figure("received", received.get(name, 0), "bytes"),
                    Figure("not consumed", unconsumed.get(name, 0), "bytes"),
                ),
            )
            for name in names
        ),
        waited_s={
            (node.node, peer): sum(channel.blocked_s for channel in link.channels.values())
            for peer, link in node.sender.peers.items()
        },
        waits=tuple(
            Wait(peer, node.node, 1.0)
            for peer, session in node.receiver.peers.items()
            if any(_is_full(channel) for channel in session.channels.values())
        ),
        notes=tuple(_notes(node)),
    )


def _state(node: NodeStatistics, name: NodeId) -> str:
    if name == node.node:
        return "this node"
    member = node.members.get(name)
    state = member.state.value if member else "not a member"
    link = node.sender.peers.get(name)
    if link is None or link.alive:
        return state
    return f"{state}, no connection" + (f": {link.trouble}" if link.trouble else "")


def _is_full(channel: ChannelStatistics) -> bool:
    used = channel.window_used_bytes
    return used > 0 and used >= FULL * (used + channel.credit_bytes)


def _notes(node: NodeStatistics) -> Iterator[str]:
    for state in (MemberState.SUSPECT, MemberState.DEAD):
        found = [name for name, member in sorted(node.members.items()) if member.state is state]
        if found:
            yield f"{len(found)} {state.value}: {', '.join(found[:NAMED_MAX])}"
