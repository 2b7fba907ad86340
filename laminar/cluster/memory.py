"""A ``ClusterKv`` for the nodes of one process: tests, examples and embedded clusters."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Self

from anyio.lowlevel import checkpoint

from laminar.cluster.kv import VALUE_BYTES_MAX, KvEvent, check_key, check_value
from laminar.cluster.kv_watcher import KvWatchers
from laminar.config.arguments import checks_arguments
from laminar.model import NodeId, node_id


class InMemoryKv:
    """One node's handle on an in-memory store, shared with the handles derived from it.

    Changes are visible to all handles immediately. They must share one event loop, and are not
    thread-safe.

    ::

        kvs = InMemoryKv.cluster(["a", "b"])
        await kvs["a"].write("greeting", "hello")
        await kvs["b"].read_from("a", "greeting")
    """

    def __init__(self, node: str) -> None:
        """Create a new store for ``node``; :meth:`for_node` adds nodes to it.

        Raises :class:`~laminar.errors.ConfigError` when ``node`` is not a valid node id.
        """
        self._node = node_id(node)
        self._store = _Store()

    @classmethod
    @checks_arguments()
    def cluster(cls, nodes: Iterable[str]) -> dict[str, Self]:
        """Return a handle for each of ``nodes``, all on one new store."""
        store = _Store()
        return {name: cls._on(store, name) for name in map(node_id, nodes)}

    def for_node(self, node: str) -> Self:
        """Return the handle of another node on the same store."""
        return self._on(self._store, node_id(node))

    @classmethod
    def _on(cls, store: _Store, node: NodeId) -> Self:
        handle = cls(node)
        handle._store = store
        return handle

    @property
    def local_node(self) -> NodeId:
        """The node whose keys this handle writes."""
        return self._node

    @property
    def value_bytes_max(self) -> int:
        """Maximum value size in bytes."""
        return VALUE_BYTES_MAX

    async def write(self, key: str, value: str) -> None:
        check_value(check_key(key), value)
        await checkpoint()
        self._store.set(self._node, key, value)

    async def delete(self, key: str) -> None:
        await checkpoint()
        self._store.remove(self._node, key)

    async def read_from(self, node: str, key: str) -> str | None:
        await checkpoint()
        return self._store.slots.get(node_id(node), {}).get(key)

    async def scan(self, prefix: str = "") -> dict[NodeId, dict[str, str]]:
        await checkpoint()
        return self._store.scan(prefix)

    def watch(self, prefix: str = "") -> AbstractAsyncContextManager[AsyncIterator[KvEvent]]:
        return self._store.watchers.watch(prefix, self._store.slots)


class _Store:
    """All slots of a cluster, and their watchers."""

    def __init__(self) -> None:
        self.slots: dict[NodeId, dict[str, str]] = {}
        self.watchers = KvWatchers()

    def set(self, node: NodeId, key: str, value: str) -> None:
        self.slots.setdefault(node, {})[key] = value
        self.watchers.changed(node, key, value)

    def remove(self, node: NodeId, key: str) -> None:
        slot = self.slots.get(node, {})
        if slot.pop(key, None) is None:
            return
        if not slot:
            del self.slots[node]
        self.watchers.changed(node, key, None)

    def scan(self, prefix: str) -> dict[NodeId, dict[str, str]]:
        found: dict[NodeId, dict[str, str]] = {}
        for node, slot in self.slots.items():
            keys = {key: value for key, value in slot.items() if key.startswith(prefix)}
            if keys:
                found[node] = keys
        return found
