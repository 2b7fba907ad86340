"""An etcd watch that survives connection loss, compaction and loss of the store."""

from __future__ import annotations

import logging
from typing import Final

import anyio

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import parse_watch_response
from laminar.cluster.etcd.view import EtcdView
from laminar.cluster.kv_watcher import KvWatcher
from laminar.errors import KvRefusedError, KvUnavailableError, ProtocolError

_logger: Final = logging.getLogger("laminar.etcd")


class EtcdWatch:
    """Delivers all changes to ``watcher``, which filters them."""

    def __init__(self, watcher: KvWatcher, client: EtcdClient) -> None:
        self.view = EtcdView(watcher.changed)
        self.scope = anyio.CancelScope()
        """Ends :meth:`run`."""
        self._client, self._counters = client, client.counters
        self._failed_attempts = 0
        """Consecutive attempts that received no message."""
        self._leases_lost = 0
        """This node's count at the last full read."""

    async def run(self) -> None:
        """Watch until :attr:`scope` is cancelled, retrying after errors."""
        with self.scope:
            while True:
                try:
                    await self._run()
                except KvUnavailableError:
                    pass  # counted by the client; the watch resumes from its last revision
                except (KvRefusedError, ProtocolError) as error:
                    # The delivered state can no longer be trusted: force a full read.
                    self.view.lose()
                    if self._failed_attempts == 1:  # a single failure is normal after compaction
                        _logger.warning("cannot watch the node keys in etcd: %s", error)
                self._counters.watch_restarts += 1
                await self._client.pause(self._failed_attempts)
                self._failed_attempts += 1

    async def _run(self) -> None:
        """Watch until etcd ends the stream or the idle timeout expires."""
        revision = self.view.revision
        if revision is None:
            self.view.begin()
            self._leases_lost = self._counters.leases_lost
            found = await self._client.read_node_keys()
            self.view.read(found.store, found.revision, found.changes)
            self._counters.rereads += 1
            revision = found.revision
        request = {**self._client.node_keys, "start_revision": str(revision + 1)}
        # Keep idle watches ahead of compaction, and bound the message size.
        request |= {"progress_notify": True, "fragment": True}
        idle_s = self._client.config.watch_idle_s
        async with self._client.stream("watch", {"create_request": request}, idle_s) as messages:
            async for message in messages:
                self._failed_attempts = 0
                response = parse_watch_response(message, self._client.layout)
                self._counters.strange_keys += response.unrecognized
                self.view.watched(response)
                if self._counters.leases_lost != self._leases_lost:
                    # An etcd that lost its data keeps its id, and may be past this revision again.
                    self.view.lose()
                if self.view.revision is None:
                    return
