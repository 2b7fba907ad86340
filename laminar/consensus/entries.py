"""Log entries, snapshots, and the persistent state of a replica."""

from __future__ import annotations

import msgspec

from laminar.consensus.membership import ReplicaId, ReplicaSet


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log entry. The first entry of a term is a no-op without a command."""

    index: int
    term: int
    command: bytes = b""
    membership: ReplicaSet | None = None
    """The membership in effect from this entry on."""


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state after applying all entries up to ``index``."""

    index: int
    term: int
    """The term of entry ``index``."""
    membership: ReplicaSet
    state: bytes = b""


class PersistentState(msgspec.Struct, frozen=True):
    """The persistent state of a replica."""

    snapshot: Snapshot
    term: int = 0
    vote: ReplicaId | None = None
    """The candidate the replica voted for in ``term``."""
    commit: int = 0
    """The last known commit index."""
    entries: tuple[Entry, ...] = ()
    """The entries after the snapshot."""

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self.snapshot.index + len(self.entries)


class Write(msgspec.Struct, frozen=True, gc=False):
    """A change to persist atomically, in the order of ``number``."""

    number: int
    term: int
    vote: ReplicaId | None
    commit: int
    entries: tuple[Entry, ...] = ()
    """Log entries that replace all stored entries from the first one's index on."""
    snapshot: Snapshot | None = None
    """If set, the snapshot and ``entries`` replace the whole log."""
