"""A ``ClusterKv`` on etcd."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import asdict
from typing import Final, Self

import anyio
import anyio.to_thread
from anyio.abc import TaskGroup

from laminar.cluster.backup_thread import BackupThread
from laminar.cluster.etcd.client import EtcdClient, Transport
from laminar.cluster.etcd.lease import LeasedKeys
from laminar.cluster.etcd.messages import Change, text
from laminar.cluster.etcd.statistics import EtcdStatistics
from laminar.cluster.etcd.watch import EtcdWatch
from laminar.cluster.kv import VALUE_BYTES_MAX, KvEvent, check_key, check_value
from laminar.cluster.kv_watcher import KvWatcher
from laminar.config import EtcdConfig
from laminar.errors import ClosedError, KvRefusedError, KvUnavailableError, ProtocolError
from laminar.model import NodeId, node_id
from laminar.net.tasks import leave

LAG_LEASES_MAX: Final = 0.1
"""Event loop lag, as a fraction of the lease, after which a thread renews the lease."""


class EtcdKv:
    """One node's handle on the cluster's key-value store in etcd 3.4 or newer.

    ::

        async with EtcdKv("a", EtcdConfig(endpoints=("http://etcd:2379",))) as kv:
            await kv.write("greeting", "hello")

    A node's keys are attached to a lease. Exiting revokes it and deletes them. After a crash they
    expire in ``lease_s``, but not while the event loop is merely blocked. A lease that expired
    during an etcd outage is replaced, and the keys are rewritten.

    Every call may raise :class:`~laminar.errors.KvUnavailableError` after ``request_timeout_s``,
    :class:`~laminar.errors.KvRefusedError`, :class:`~laminar.errors.ProtocolError` for an invalid
    response, and :class:`~laminar.errors.ClosedError` outside the block. A watch raises only the
    last: it resumes after an outage.
    """

    def __init__(
        self,
        node: str,
        config: EtcdConfig | None = None,
        *,
        transport: Transport | None = None,
        rng: random.Random | None = None,
    ) -> None:
        """Create the handle of ``node`` without connecting.

        ``transport`` creates the HTTP transport, for example with a custom ``ssl.SSLContext``
        (``lambda: httpx2.AsyncHTTPTransport(verify=context)``). ``rng`` provides the retry jitter.

        Raises :class:`~laminar.errors.ConfigError` when ``node`` is not a valid node id.
        """
        self._node = node_id(node)
        config = config or EtcdConfig()
        self._client = EtcdClient(config, transport, rng)
        self._spare_client = EtcdClient(config, transport, rng, self._client.counters)
        self._backup = BackupThread(
            "laminar-etcd",
            self._renew_lease,
            time.monotonic,
            lag_s_max=config.lease_s * LAG_LEASES_MAX,
            busy_timeout_s=config.busy_timeout_s,
        )
        self._slot = LeasedKeys(self._node, self._client)
        self._watches: dict[KvWatcher, EtcdWatch] = {}
        self._tasks: TaskGroup | None = None
        self._stack = AsyncExitStack()
        self._entered = False

    @property
    def local_node(self) -> NodeId:
        """The node whose keys this handle writes."""
        return self._node

    @property
    def value_bytes_max(self) -> int:
        """Maximum value size in bytes."""
        return VALUE_BYTES_MAX

    async def __aenter__(self) -> Self:
        """Acquire a lease."""
        if self._entered:
            raise ClosedError("an EtcdKv can be entered only once")
        self._entered = True
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._client)
            await self._client.check_layout()
            await self._slot.take_lease()
            self._tasks = await stack.enter_async_context(anyio.create_task_group())
            self._tasks.start_soon(self._slot.keep_lease)
            self._tasks.start_soon(self._client.monitor)
            self._backup.start()
            self._tasks.start_soon(self._backup.beat)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        """End the lease, and with it the keys and the watches."""
        tasks, self._tasks = self._tasks, None
        for watcher in list(self._watches):
            watcher.close()
        if tasks is not None:
            tasks.cancel_scope.cancel()
        # If etcd is unreachable, the keys remain until the lease expires.
        with (
            anyio.CancelScope(shield=True),
            suppress(KvUnavailableError, KvRefusedError, ProtocolError),
        ):
            await anyio.to_thread.run_sync(self._backup.stop)
            await self._slot.give_up_lease()
        await leave(self._stack, error)

    async def write(self, key: str, value: str) -> None:
        check_value(check_key(key), value)
        self._check_open()
        self._apply_own_change(*await self._slot.write(key, value))

    async def delete(self, key: str) -> None:
        self._check_open()
        self._apply_own_change(*await self._slot.delete(key))

    async def read_from(self, node: str, key: str) -> str | None:
        path = self._client.layout.key(node_id(node), key)
        self._check_open()
        found = await self._client.read_node_keys({"key": text(path)})
        return found.changes[0].value if found.changes else None

    async def scan(self, prefix: str = "") -> dict[NodeId, dict[str, str]]:
        self._check_open()
        found: dict[NodeId, dict[str, str]] = {}
        for change in (await self._client.read_node_keys()).changes:
            node, key = change.cell
            if change.value is not None and key.startswith(prefix):
                found.setdefault(node, {})[key] = change.value
        return found

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[KvEvent]]:
        tasks = self._check_open()
        watcher = KvWatcher(prefix)
        watch = self._watches[watcher] = EtcdWatch(watcher, self._client)
        tasks.start_soon(watch.run)
        try:
            yield watcher
        finally:
            del self._watches[watcher]
            watch.scope.cancel()
            watcher.close()

    def statistics(self) -> EtcdStatistics:
        """Return a snapshot of the counters."""
        counters = asdict(self._client.counters)
        return EtcdStatistics(keys=len(self._slot), watches=len(self._watches), **counters)

    def _renew_lease(self) -> None:
        """Renew the lease if it is due; called while the event loop is blocked."""
        if self._slot.renewal_due:
            anyio.run(self._renew_lease_elsewhere)

    async def _renew_lease_elsewhere(self) -> None:
        async with self._spare_client as client:
            await self._slot.renew(client)

    def _apply_own_change(self, store: int, change: Change) -> None:
        for watch in self._watches.values():
            watch.view.own(store, change)

    def _check_open(self) -> TaskGroup:
        if self._tasks is None:
            raise ClosedError("this EtcdKv is not open; use it inside its `async with` block")
        return self._tasks
