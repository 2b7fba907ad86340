"""Versioned map: the replicated data structure at the core of gossip.

The owner numbers its changes 1, 2, 3, ... A replica *at version m* has seen all changes up to m: it
holds the last change of every key that was not changed after m. A delta ``start < version <= end``
holds the last change of each key that was last changed in that range, so a replica at m with
``start <= m < end`` that applies it is at ``end``. This holds for whole or truncated deltas, from
the owner or another replica, in any order. (Scuttlebutt: R. van Renesse, D. Dumitriu, V. Gough, C.
Thomas, *Efficient Reconciliation and Flow Control for Anti-Entropy Protocols*, 2008.)

A deletion is a change that leaves a tombstone. Replicas garbage-collect old tombstones, lowest
version first, and record the highest collected version as ``gc_version``. A replica that has not
seen that version cannot catch up incrementally, because it would miss the deletion. It resets to
version 0 and adopts the ``gc_version`` of its source. Until it reaches that version, it is
*incomplete*:

- its previous entries stay readable, so that keys do not disappear temporarily;
- it serves no deltas;
- it accepts no deltas from a replica with a lower ``gc_version``, which might supply a key whose
  deletion would then never arrive.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from math import ceil
from typing import NamedTuple, TypeAlias

from laminar.cluster.gossip.messages import Delta, Item

NEVER = float("inf")


class Entry(NamedTuple):
    """The last change of a key."""

    version: int
    value: str | None
    """``None``: deleted."""
    since: float
    """When this replica received the entry."""
    expires: float
    """When the key expires; :data:`NEVER` if it has no time to live."""


Change: TypeAlias = tuple[str, str | None]
"""A key and its new value; ``None`` if it was deleted or expired."""


class VersionedMap:
    """One replica of a versioned map, on the owner or on another node."""

    __slots__ = ("_entries", "_stale", "gc_version", "max_version", "size_bytes", "tombstones")

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}
        """In ascending order of versions."""
        self._stale: dict[str, Entry] = {}
        """While the replica is incomplete: the entries from before its reset, of other keys."""
        self.max_version = 0
        self.gc_version = 0
        self.tombstones = 0
        self.size_bytes = 0
        """Total size of all keys and values, as UTF-8."""

    def __len__(self) -> int:
        return len(self._entries) + len(self._stale)

    @property
    def complete(self) -> bool:
        """Whether this replica may serve deltas."""
        return self.max_version >= self.gc_version

    # -- reading ------------------------------------------------------------------------------

    def entry(self, key: str) -> Entry | None:
        """The last change of ``key``, if one is held."""
        return self._entries.get(key) or self._stale.get(key)

    def read(self, key: str, now: float) -> str | None:
        """The value of ``key``; ``None`` if it is absent, deleted or expired."""
        found = self.entry(key)
        return None if found is None or found.expires <= now else found.value

    def items(self, now: float) -> Iterator[tuple[str, str]]:
        """All live keys, with their values."""
        for key, entry in self._all_entries():
            if entry.value is not None and entry.expires > now:
                yield key, entry.value

    def _all_entries(self) -> Iterator[tuple[str, Entry]]:
        return chain(self._entries.items(), self._stale.items())

    # -- owner writes --------------------------------------------------------------------------

    def set(self, key: str, value: str | None, now: float, expires: float = NEVER) -> None:
        """Change ``key``; ``None`` deletes it."""
        self.max_version += 1
        self._put(key, Entry(self.max_version, value, now, expires))

    # -- producing deltas ----------------------------------------------------------------------

    def start_for(self, max_version: int, gc_version: int) -> int | None:
        """The start of a delta for a replica at these versions; ``None`` if none can be sent."""
        if not self.complete or max_version >= self.max_version:
            return None
        if max_version < self.gc_version and gc_version < self.gc_version:
            return 0
        if self.gc_version < gc_version and max_version < gc_version:
            return None  # it would reject the delta: the local gc_version is too low
        return max_version

    def since(self, start: int, now: float) -> list[Item]:
        """All changes after version ``start``, in ascending order."""
        items: list[Item] = []
        for key in reversed(self._entries):
            entry = self._entries[key]
            if entry.version <= start:
                break
            ttl_ms = None
            if entry.expires < NEVER and entry.value is not None:
                ttl_ms = ceil((entry.expires - now) * 1000) if entry.expires > now else 0
            items.append(Item(key, entry.version, entry.value, ttl_ms))
        items.reverse()
        return items

    # -- applying deltas -----------------------------------------------------------------------

    def accepts(self, delta: Delta) -> bool:
        """Whether :meth:`apply` would advance this replica and preserve its invariants."""
        if self._must_restart(delta):
            return True
        if not delta.start <= self.max_version < delta.end:
            return False
        if self.max_version < delta.gc_version and self.gc_version < delta.gc_version:
            return False
        return self.complete or delta.gc_version >= self.gc_version

    def apply(self, delta: Delta, now: float) -> list[Change]:
        """Apply a delta that :meth:`accepts` allows; return the visible changes."""
        if self._must_restart(delta):
            self._restart(delta.gc_version)
        changes: list[Change] = []
        for item in delta.items:
            if item.version <= self.max_version:
                continue
            before = self.read(item.key, now)
            self._put(item.key, Entry(item.version, item.value, now, _expiry(item, now)))
            after = self.read(item.key, now)
            if after != before:
                changes.append((item.key, after))
        self.max_version = delta.end
        if self._stale and self.complete:
            changes.extend(self._drop_stale(now))
        return changes

    def _must_restart(self, delta: Delta) -> bool:
        return (
            delta.start == 0
            and self.max_version < delta.gc_version
            and self.gc_version < delta.gc_version
        )

    def _restart(self, gc_version: int) -> None:
        stale = self._stale | self._entries
        self._stale = {key: entry for key, entry in stale.items() if entry.value is not None}
        self._entries = {}
        self.tombstones = 0
        self.size_bytes = sum(_size(key, entry) for key, entry in self._stale.items())
        self.max_version = 0
        self.gc_version = gc_version

    def _drop_stale(self, now: float) -> list[Change]:
        stale, self._stale = self._stale, {}
        self.size_bytes -= sum(_size(key, entry) for key, entry in stale.items())
        return [(key, None) for key, entry in stale.items() if entry.expires > now]

    # -- expiry and garbage collection ---------------------------------------------------------

    def expire(self, now: float, notified_at: float) -> list[Change]:
        """The keys that expired after ``notified_at``, up to ``now``."""
        return [
            (key, None)
            for key, entry in self._all_entries()
            if entry.value is not None and notified_at < entry.expires <= now
        ]

    def next_expiry_after(self, now: float) -> float:
        """When the next live key expires."""
        left = (entry.expires for _, entry in self._all_entries() if entry.value is not None)
        return min((expires for expires in left if expires > now), default=NEVER)

    def collect(self, before: float, tombstones_max: int) -> int:
        """Drop the tombstones received up to ``before``, and the oldest above the limit.

        Returns how many were dropped.
        """
        if not self.tombstones or not self.complete:
            return 0
        spare = self.tombstones - tombstones_max
        expired_entries: list[tuple[str, Entry]] = []
        for key, entry in self._entries.items():
            if entry.value is not None:
                continue
            if entry.since > before and len(expired_entries) >= spare:
                break
            expired_entries.append((key, entry))
        for key, entry in expired_entries:
            self._remove(key, entry)
            self.gc_version = entry.version
        return len(expired_entries)

    # -- bookkeeping ---------------------------------------------------------------------------

    def _put(self, key: str, entry: Entry) -> None:
        old = self._entries.get(key)
        if old is not None:
            self._remove(key, old)
        elif key in self._stale:
            self.size_bytes -= _size(key, self._stale.pop(key))
        self._entries[key] = entry
        self.tombstones += entry.value is None
        self.size_bytes += _size(key, entry)

    def _remove(self, key: str, entry: Entry) -> None:
        del self._entries[key]
        self.tombstones -= entry.value is None
        self.size_bytes -= _size(key, entry)


def _expiry(item: Item, now: float) -> float:
    """The expiry time of a newly received item.

    An item that has already expired must produce no deletion event: it was never visible.
    """
    if item.ttl_ms is None:
        return NEVER
    return now + item.ttl_ms / 1000 if item.ttl_ms else -NEVER


def _size(key: str, entry: Entry) -> int:
    return len(key.encode()) + len((entry.value or "").encode())
