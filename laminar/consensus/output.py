"""``ReplicaActions``: the actions that a replica asks its driver to perform."""

from __future__ import annotations

from dataclasses import dataclass, field

from laminar.consensus.entries import Entry, Snapshot, Write
from laminar.consensus.membership import ReplicaId
from laminar.consensus.messages import Message


@dataclass(slots=True)
class ReplicaActions:
    """A batch of actions. They may run concurrently, except where a field says otherwise."""

    messages: list[tuple[ReplicaId, Message]]
    write: Write | None
    """To persist after all earlier writes. Call :meth:`Replica.written` once it is durable."""
    restore: Snapshot | None
    """A snapshot to load before ``committed`` is applied."""
    committed: tuple[Entry, ...]
    """To be applied, in order."""
    reads: list[tuple[int, int]] = field(default_factory=list)
    """Read numbers and read indexes. A read may be served once its index is applied."""
    lost_reads: list[int] = field(default_factory=list)
    """Numbers of reads that must be retried, possibly on another node."""
