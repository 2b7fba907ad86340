"""An etcd watch that survives connection loss, compaction and loss of the store."""

from __future__ import annotations

import logging
from typing import Final

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.layout import Layout
from laminar.cluster.etcd.messages import Change, Json, parse_watch_response, text
from laminar.cluster.etcd.snapshot import read_all
from laminar.cluster.etcd.statistics import EtcdCounters
from laminar.cluster.etcd.view import EtcdView
from laminar.cluster.kv_watcher import KvWatcher
from laminar.config import EtcdConfig
from laminar.errors import KvRefusedError, KvUnavailableError, ProtocolError

_logger: Final = logging.getLogger("laminar.etcd")


class EtcdWatch:
    """Delivers all changes to ``watcher``, which filters them."""

    def __init__(
        self,
        watcher: KvWatcher,
        client: EtcdClient,
        layout: Layout,
        config: EtcdConfig,
        counters: EtcdCounters,
    ) -> None:
        self._view = EtcdView(watcher.changed)
        self._client = client
        self._layout = layout
        self._config = config
        self._counters = counters
        self._failed_attempts = 0
        """Consecutive attempts that received no message."""
        self._leases_lost = 0
        """This node's count at the last full read."""

    def own(self, store: int, change: Change) -> None:
        """Deliver a local change."""
        self._view.own(store, change)

    async def run(self) -> None:
        """Watch indefinitely, retrying after errors."""
        while True:
            try:
                await self._run()
            except KvUnavailableError:
                pass  # counted by the client; the watch resumes from its last revision
            except (KvRefusedError, ProtocolError) as error:
                # The delivered state can no longer be trusted: force a full read.
                self._view.lose()
                if self._failed_attempts == 1:  # a single failure is normal after compaction
                    _logger.warning("cannot watch the node keys in etcd: %s", error)
            self._counters.watch_restarts += 1
            await self._client.pause(self._failed_attempts)
            self._failed_attempts += 1

    async def _run(self) -> None:
        """Watch until etcd ends the stream or the idle timeout expires."""
        if self._view.revision is None:
            self._view.begin()
            self._leases_lost = self._counters.leases_lost
            found = await read_all(
                self._client, self._layout, self._config.page_keys_max, self._counters
            )
            self._view.read(found.store, found.revision, found.changes)
            self._counters.rereads += 1
            revision = found.revision
        else:
            revision = self._view.revision
        async with self._client.stream(
            "watch", self._request(revision + 1), self._config.watch_idle_s
        ) as messages:
            async for message in messages:
                self._failed_attempts = 0
                response = parse_watch_response(message, self._layout)
                self._counters.strange_keys += response.unrecognized
                self._view.watched(response)
                if self._counters.leases_lost != self._leases_lost:
                    # An etcd that lost its data keeps its id, and may be past this revision again.
                    self._view.lose()
                if self._view.revision is None:
                    return

    def _request(self, revision: int) -> Json:
        start, end = self._layout.everything
        return {
            "create_request": {
                "key": text(start),
                "range_end": text(end),
                "start_revision": str(revision),
                # Keep idle watches ahead of compaction, and bound the message size.
                "progress_notify": True,
                "fragment": True,
            }
        }
