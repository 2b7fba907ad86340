"""KV watches, for ``ClusterKv`` implementations that are notified of changes.

Invariant: a watcher's delivered events plus its pending events, in any order, equal the state of
the store. However far it lags, it catches up with one event per changed key; intermediate values
are not kept.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from laminar.cluster.kv import KvEvent
from laminar.model import NodeId
from laminar.support.watching import Watcher


class KvWatcher(Watcher[KvEvent]):
    """Yields the latest state of each key that starts with ``prefix``.

    Memory is bounded by the delivered keys plus those that exist now.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._delivered: dict[tuple[NodeId, str], str] = {}
        self._pending: dict[tuple[NodeId, str], str | None] = {}
        super().__init__(self.take)

    def changed(self, node: NodeId, key: str, value: str | None) -> None:
        """Note that ``key`` of ``node`` now holds ``value``, or is gone when that is ``None``."""
        if not key.startswith(self._prefix):
            return
        if self._delivered.get((node, key)) == value:
            self._pending.pop((node, key), None)
        else:
            self._pending[node, key] = value
            self.wake()

    def take(self) -> KvEvent | None:
        """Pop the oldest pending key with its latest value; ``None`` if there is none."""
        if not self._pending:
            return None
        cell = next(iter(self._pending))
        value = self._pending.pop(cell)
        if value is None:
            del self._delivered[cell]
        else:
            self._delivered[cell] = value
        return KvEvent(*cell, value)


class KvWatchers:
    """All watchers of one store."""

    def __init__(self) -> None:
        self._watchers: set[KvWatcher] = set()

    def changed(self, node: NodeId, key: str, value: str | None) -> None:
        for watcher in self._watchers:
            watcher.changed(node, key, value)

    @asynccontextmanager
    async def watch(
        self, prefix: str, known: Mapping[NodeId, Mapping[str, str]]
    ) -> AsyncIterator[AsyncIterator[KvEvent]]:
        """Add a watcher that receives the ``known`` entries, then all changes."""
        watcher = KvWatcher(prefix)
        for node, keys in known.items():
            for key, value in keys.items():
                watcher.changed(node, key, value)
        self._watchers.add(watcher)
        try:
            yield watcher
        finally:
            self._watchers.discard(watcher)
            watcher.close()
