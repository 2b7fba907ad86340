"""Status report: a node's view of its cluster, sent in response to a health probe."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

import msgspec

from laminar.cluster.gossip.member import Member
from laminar.consensus.statistics import ConsensusStatistics
from laminar.errors import ProtocolError


@dataclass(frozen=True, slots=True)
class Status:
    """The status that one node reports."""

    members: tuple[Member, ...]
    """All members that the node knows, including itself."""
    refused: tuple[str, ...] = ()
    """Descriptions of what the node has refused since it started, and why."""
    voters: tuple[str, ...] = ()
    """The voters in the node's configuration."""
    consensus: ConsensusStatistics | None = None
    """The state of the node's replica, if it has one."""
    calls_back: bool = False
    """Whether the node serves reverse probes, which need gossip."""
    failed_links: tuple[str, ...] = ()
    """Descriptions of the node's links to other nodes that fail now."""
    gil_wait_s: float = 0.0
    """The longest wait of a transfer for the GIL in the last minute; 0 if there was none."""


def encode(status: Status) -> bytes:
    """Encode ``status`` as JSON."""
    return msgspec.json.encode(status)


def decode(text: bytes) -> Status:
    """The inverse of :func:`encode`.

    Raises :class:`~laminar.errors.ProtocolError` when it is anything else.
    """
    try:
        status = msgspec.json.decode(text, type=Status)
        for member in status.members:
            datetime.fromtimestamp(member.gone_at or 0.0, UTC)
    except (msgspec.MsgspecError, RecursionError, ValueError, OverflowError, OSError) as error:
        raise ProtocolError("status", f"invalid status response: {error}") from error
    return status
