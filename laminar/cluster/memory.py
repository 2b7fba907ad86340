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
        self._slots: dict[NodeId, dict[str, str]] = {}
        self._watchers = KvWatchers()

    @classmethod
    @checks_arguments()
    def cluster(cls, nodes: Iterable[str]) -> dict[str, Self]:
        """Return a handle for each of ``nodes``, all on one new store."""
        store = cls("unused")
        return {name: store.for_node(name) for name in nodes}

    def for_node(self, node: str) -> Self:
        """Return the handle of another node on the same store."""
        handle = type(self)(node)
        handle._slots, handle._watchers = self._slots, self._watchers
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
        self._slots.setdefault(self._node, {})[key] = value
        self._watchers.changed(self._node, key, value)

    async def delete(self, key: str) -> None:
        await checkpoint()
        slot = self._slots.get(self._node, {})
        if slot.pop(key, None) is not None:
            if not slot:
                del self._slots[self._node]
            self._watchers.changed(self._node, key, None)

    async def read_from(self, node: str, key: str) -> str | None:
        await checkpoint()
        return self._slots.get(node_id(node), {}).get(key)

    async def scan(self, prefix: str = "") -> dict[NodeId, dict[str, str]]:
        await checkpoint()
        found: dict[NodeId, dict[str, str]] = {}
        for node, slot in self._slots.items():
            keys = {key: value for key, value in slot.items() if key.startswith(prefix)}
            if keys:
                found[node] = keys
        return found

    def watch(self, prefix: str = "") -> AbstractAsyncContextManager[AsyncIterator[KvEvent]]:
        return self._watchers.watch(prefix, self._slots)
