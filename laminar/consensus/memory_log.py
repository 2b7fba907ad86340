"""``MemoryLog``: a replica's in-memory log: a snapshot and the entries after it."""

from __future__ import annotations

from collections.abc import Iterable

from laminar.consensus.entries import Entry, Snapshot
from laminar.consensus.membership import ReplicaId, ReplicaSet

_ENTRY_BYTES = 32
"""Overhead counted per entry, in addition to its command."""


class MemoryLog:
    """Contiguous entries. Some from before the snapshot are retained for lagging replicas."""

    def __init__(self, snapshot: Snapshot, entries: Iterable[Entry] = ()) -> None:
        self.restore(snapshot)
        for entry in entries:
            self.append(entry)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with ``snapshot``."""
        self.snapshot = snapshot
        self.bytes = 0
        """Size of the entries after the snapshot."""
        self._entries: list[Entry] = []
        self._before, self._before_term = snapshot.index, snapshot.term
        """Index and term of the entry before the first retained one."""
        self._memberships = [(snapshot.index, snapshot.membership)]

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self._before + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self._before_term

    @property
    def membership(self) -> ReplicaSet:
        """The latest membership, which takes effect as soon as it is appended."""
        return self._memberships[-1][1]

    @property
    def membership_index(self) -> int:
        """The index at which the latest membership took effect."""
        return self._memberships[-1][0]

    def membership_at(self, index: int) -> ReplicaSet:
        """The membership in effect at entry ``index``, which is not before the snapshot."""
        return next(
            membership for since, membership in reversed(self._memberships) if since <= index
        )

    def is_electable(self, replica: ReplicaId, commit: int) -> bool:
        """Whether ``replica`` is a voter, or was until a change that may not be committed.

        Such a replica may be the only one with every committed entry, and so the only one that can
        win an election.
        """
        for index, membership in reversed(self._memberships):
            if replica in membership.voters:
                return True
            if index <= commit:
                break
        return False

    def term_at(self, index: int) -> int | None:
        """The term of entry ``index``; ``None`` if it is not in the log."""
        if index == self._before:
            return self._before_term
        if self._before < index <= self.last_index:
            return self._entries[index - self._before - 1].term
        return None

    def between(self, first: int, last: int) -> tuple[Entry, ...]:
        """The entries from ``first`` to ``last``, both included."""
        return tuple(self._entries[first - self._before - 1 : last - self._before])

    def page(self, first: int, bytes_max: int) -> tuple[Entry, ...]:
        """The entries from ``first`` on that fit in ``bytes_max``, or the first alone."""
        page: list[Entry] = []
        for position in range(first - self._before - 1, len(self._entries)):
            entry = self._entries[position]
            bytes_max -= _size(entry)
            if page and bytes_max < 0:
                break
            page.append(entry)
        return tuple(page)

    def append(self, entry: Entry) -> None:
        """Append the next entry."""
        self._entries.append(entry)
        self.bytes += _size(entry)
        if entry.membership is not None:
            self._memberships.append((entry.index, entry.membership))

    def truncate(self, last: int) -> None:
        """Delete all entries after ``last``, which is not before the snapshot."""
        self.bytes -= sum(map(_size, self.between(last + 1, self.last_index)))
        del self._entries[last - self._before :]
        while self._memberships[-1][0] > last:
            del self._memberships[-1]

    def last_before_term_of(self, index: int) -> int:
        """The index before the first retained entry that has the term of ``index``."""
        term = self.term_at(index)
        while index > self._before and self.term_at(index) == term:
            index -= 1
        return index

    def compact(self, index: int, state: bytes, kept: int) -> Snapshot:
        """Replace the entries up to ``index`` with a snapshot, retaining the last ``kept``."""
        term = self.term_at(index)
        if term is None or index < self.snapshot.index:
            raise ValueError(f"entry {index} is not in the log")
        while len(self._memberships) > 1 and self._memberships[1][0] <= index:
            del self._memberships[0]
        self.snapshot = Snapshot(index, term, self._memberships[0][1], state)
        before = max(self._before, index - kept)
        before_term = self.term_at(before)
        del self._entries[: before - self._before]
        self._before, self._before_term = before, before_term or 0
        self.bytes = sum(map(_size, self.between(index + 1, self.last_index)))
        return self.snapshot


def _size(entry: Entry) -> int:
    return len(entry.command) + _ENTRY_BYTES
