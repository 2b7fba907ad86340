"""A bounded table in which a flood of new keys cannot evict established entries.

Invariant: an established entry that is seen at least every ``idle_s`` seconds stays. A full table
evicts the least recently seen entry if it has been idle for more than ``idle_s``, and otherwise the
newest entry. So a flood of new keys evicts only new keys.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)
Entry = TypeVar("Entry")


class BoundedTable(Generic[Key, Entry]):
    """At most ``entries_max`` entries; all operations take constant time."""

    def __init__(self, entries_max: int, idle_s: float) -> None:
        self._entries_max = entries_max
        self._idle_s = idle_s
        self._entries: dict[Key, Entry] = {}
        """In insertion order."""
        self._seen: OrderedDict[Key, float] = OrderedDict()
        """When each key was last seen, least recent first."""

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Key) -> Entry | None:
        """Return the entry of ``key``, or ``None``; does not mark it as seen."""
        return self._entries.get(key)

    def seen(self, key: Key, now: float) -> None:
        """Mark ``key``, which must have an entry, as seen."""
        self._seen[key] = now
        self._seen.move_to_end(key)

    def put(self, key: Key, entry: Entry, now: float) -> None:
        """Set the entry of ``key`` and mark it as seen, evicting another if the table is full."""
        if key not in self._entries and len(self._entries) >= self._entries_max:
            self._evict(now)
        self._entries[key] = entry
        self.seen(key, now)

    def drop(self, key: Key) -> None:
        """Remove ``key``, which has an entry."""
        del self._entries[key]
        del self._seen[key]

    def _evict(self, now: float) -> None:
        silent, since = next(iter(self._seen.items()))
        self.drop(silent if now - since > self._idle_s else next(reversed(self._entries)))
