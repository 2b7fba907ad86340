"""Backup driver: keeps gossip running while the event loop is blocked.

A :class:`~laminar.cluster.backup_thread.BackupThread` handles both ticks and datagrams. Events are
buffered until the loop resumes.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Final

from laminar.cluster.backup_thread import BackupThread
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.message_builder import Outgoing
from laminar.cluster.gossip.view import Event
from laminar.cluster.kv import KvEvent
from laminar.config import GossipConfig
from laminar.errors import StreamBrokenError
from laminar.net.udp import UdpSocket

LAG_INTERVALS_MAX: Final = 0.25
LAG_S_MIN: Final = 0.05
"""Event loop lag after which the backup thread takes over."""

DATAGRAMS_MAX: Final = 64
"""Maximum number of datagrams received per step."""


class SharedCore:
    """The core, for one thread at a time: ``with shared as core: …``."""

    def __init__(self, core: GossipCore, clock: Callable[[], float]) -> None:
        """``clock`` is the core's clock, and must be callable from any thread."""
        self.now = clock
        self._core = core
        self._lock = threading.RLock()

    def __enter__(self) -> GossipCore:
        self._lock.acquire()
        return self._core

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def tick_if_due(self, rng: Random) -> list[Outgoing]:
        """Run the core's due work, and return the datagrams to send."""
        with self as core:
            now = self.now()
            if now < core.due:
                return []
            core.set_clock(time.time_ns(), now)
            return core.on_tick(now, rng)


class BackupDriver:
    """Drives a core over ``sock`` whenever the event loop is overdue."""

    def __init__(
        self, shared: SharedCore, sock: UdpSocket, config: GossipConfig, errors: Counter[str]
    ) -> None:
        self._shared = shared
        self._socket = sock
        self._errors = errors
        self._rng = Random()
        self._missed: dict[tuple[str, str | None], Event] = {}
        """Events buffered for the loop: the latest for each member and key."""
        self.thread = BackupThread(
            "laminar-gossip",
            self._step,
            shared.now,
            lag_s_max=max(LAG_INTERVALS_MAX * config.interval_s, LAG_S_MIN),
            busy_timeout_s=config.busy_timeout_s,
        )

    def take_missed(self) -> list[Event]:
        """Drain the events buffered while the loop was blocked. Requires the core's lock."""
        missed, self._missed = self._missed, {}
        return list(missed.values())

    def _step(self) -> None:
        """Process pending datagrams, and tick if due."""
        outgoing: list[Outgoing] = []
        with self._shared as core:
            for _ in range(DATAGRAMS_MAX):
                try:
                    received = self._socket.receive_nowait()
                except StreamBrokenError:
                    self._errors["receive"] += 1
                    break
                if received is None:
                    break
                outgoing += core.on_datagram(*received, self._shared.now(), self._rng)
            outgoing += self._shared.tick_if_due(self._rng)
            for event in core.take_events():
                key = (event.node, event.key if isinstance(event, KvEvent) else None)
                self._missed.pop(key, None)  # reinsert, so that the latest is delivered last
                self._missed[key] = event
        for addr, datagram in outgoing:
            try:
                self._socket.send_nowait(addr, datagram)
            except StreamBrokenError:
                self._errors["send"] += 1
