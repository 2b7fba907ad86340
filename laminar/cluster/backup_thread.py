"""Backup thread: takes over a periodic task while the event loop is blocked.

Invariant: peers see a busy node as alive. User code may block the event loop for a minute, in
pandas or a model, while peers would declare the node dead within seconds.

The loop publishes its next wake-up time. When it is overdue, the thread takes over until the loop
resumes or the busy timeout expires.

A call that holds the GIL blocks this thread too. The operating system then shows liveness on the
node's TCP connections: see ``docs/design/window.md``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import anyio

STEPS: Final = 8
"""Steps per ``lag_s_max`` while the loop is blocked."""

IDLE_S_MAX: Final = 60.0


class BackupThread:
    """Calls ``step`` repeatedly while the event loop is overdue."""

    def __init__(
        self,
        name: str,
        step: Callable[[], None],
        clock: Callable[[], float],
        *,
        lag_s_max: float,
        busy_timeout_s: float,
    ) -> None:
        """The loop counts as blocked once it is over ``lag_s_max`` late; some lag is normal.

        ``clock`` must be consistent across threads. Stepping stops after ``busy_timeout_s``.
        """
        self.loop_due = clock()
        """The loop's next wake-up time, set by the loop itself or by :meth:`beat`."""
        self._step = step
        self._clock = clock
        self._lag_s_max = lag_s_max
        self._busy_timeout_s = busy_timeout_s
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start monitoring the loop."""
        self._thread.start()

    def stop(self) -> None:
        """Stop and join the thread; this takes at most one step."""
        self._stop.set()
        self._thread.join()

    async def beat(self) -> None:
        """Keep advancing :attr:`loop_due` while the loop is responsive."""
        while True:
            self.loop_due = self._clock() + self._lag_s_max
            await anyio.sleep(self._lag_s_max)

    def _run(self) -> None:
        pause = self._lag_s_max
        while not self._stop.wait(min(pause, IDLE_S_MAX)):
            late = self._clock() - self.loop_due
            if self._lag_s_max < late < self._busy_timeout_s:
                self._step()
                pause = self._lag_s_max / STEPS
            else:
                pause = max(self._lag_s_max - late, self._lag_s_max / STEPS)
