"""Finds out why an operation on PostgreSQL takes long, through a second connection.

A statement that waits for a lock and a server that has vanished both send nothing. Keepalives do
not tell them apart while data is unacknowledged, or if the server's kernel or a proxy answers them.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from threading import Event, Thread, Timer
from typing import Any, Final

import psycopg

from laminar.net.library_sockets import check_reachable, interrupting

FIRST_PROBE_S: Final = 3.0
PROBE_INTERVAL_S: Final = 10.0
PROBE_TIMEOUT_S: Final = 10
SILENT_PROBES_MAX: Final = 2
REPORT_INTERVAL_S: Final = 60.0

_WAITS: Final = "SELECT pg_blocking_pids(pid), wait_event FROM pg_stat_activity WHERE pid = $1"

_log = logging.getLogger(__name__)


@contextmanager
def watched(connection: Any, connect: Callable[..., Any], target: object) -> Iterator[None]:
    """Report what ``connection`` waits for, and break it if its server no longer answers.

    ``connect`` opens another connection, with the settings that it is given in place of its own.
    """
    with interrupting(connection.fileno()) as interrupt:
        watchdog = _Watchdog(connection.info, interrupt, connect, target)
        # The operation must not wait for a probe, which may take until its timeout.
        Thread(target=watchdog.run, name="laminar-postgres-watchdog", daemon=True).start()
        try:
            (pid,) = connection.execute("SELECT pg_backend_pid()").fetchone()
            watchdog.has_real_pid = pid == connection.info.backend_pid
            yield
        finally:
            watchdog.has_ended.set()


class _Watchdog:
    def __init__(
        self, info: Any, interrupt: Callable[[], None], connect: Callable[..., Any], target: object
    ) -> None:
        self.has_ended = Event()
        self.has_real_pid = False
        """A pooler invents the pid, so its sessions are never found."""
        self._interrupt, self._connect, self._target = interrupt, connect, target
        # After a failover, the host's name may lead to another server.
        self._address = {"host": info.host, "hostaddr": info.hostaddr, "port": info.port}
        self._pid = info.backend_pid

    def run(self) -> None:
        started, reported_at = time.monotonic(), -math.inf
        silent_probes, pause_s = 0, FIRST_PROBE_S
        while not self.has_ended.wait(pause_s):
            pause_s = PROBE_INTERVAL_S
            try:
                cause, silent_probes = self._probe(), 0
            except (psycopg.errors.ConnectionTimeout, OSError):
                cause, silent_probes = None, silent_probes + 1
            if self.has_ended.is_set():
                return
            if silent_probes >= SILENT_PROBES_MAX:
                _log.warning("the server of %s does not answer; connecting again", self._target)
                self._interrupt()
                return
            if cause and (now := time.monotonic()) >= reported_at + REPORT_INTERVAL_S:
                reported_at = now
                _log.warning("%s waits for %s, after %.0f s", self._target, cause, now - started)

    def _probe(self) -> str | None:
        """What the operation waits for, if anything. Raises if the server does not answer."""
        try:
            with closing(self._connect(**self._address, connect_timeout=PROBE_TIMEOUT_S)) as probe:
                waits = _waits_within_timeout(probe, self._pid)
        except psycopg.errors.ConnectionTimeout:
            raise
        except psycopg.Error:  # libpq does not tell a missing route from a limit on connections
            if self._address["hostaddr"]:
                check_reachable(self._address["hostaddr"], self._address["port"], PROBE_TIMEOUT_S)
            return "a lock or a slow statement (the server takes no second connection to tell)"
        if self.has_real_pid and not waits:  # a proxy has kept the connection open
            raise ConnectionResetError("the session has ended")
        for blockers, event in waits:
            if blockers:
                return f"a lock of the session with the pid {blockers[0]} (see pg_stat_activity)"
            if event == "SyncRep":
                return "a synchronous replica"
        return None


def _waits_within_timeout(connection: Any, pid: int) -> Any:
    with interrupting(connection.fileno()) as interrupt:
        timer = Timer(PROBE_TIMEOUT_S, interrupt)
        timer.daemon = True
        timer.start()
        try:
            return connection.execute(_WAITS, [pid]).fetchall()
        finally:
            timer.cancel()
