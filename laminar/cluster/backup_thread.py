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
"""Steps per ``patience_s`` while the loop is blocked."""

IDLE_S_MAX: Final = 60.0


class BackupThread:
    """Calls ``step`` repeatedly while the event loop is overdue."""

    def __init__(
        self,
        name: str,
        step: Callable[[], None],
        clock: Callable[[], float],
        *,
        patience_s: float,
        busy_timeout_s: float,
    ) -> None:
        """The loop counts as blocked once it is over ``patience_s`` late; some lag is normal.

        ``clock`` must be consistent across threads. Stepping stops after ``busy_timeout_s``.
        """
        self.loop_due = clock()
        """The loop's next wake-up time, set by the loop itself or by :meth:`beat`."""
        self._step = step
        self._clock = clock
        self._patience_s = patience_s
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
            self.loop_due = self._clock() + self._patience_s
            await anyio.sleep(self._patience_s)

    def _run(self) -> None:
        pause = self._patience_s
        while not self._stop.wait(min(pause, IDLE_S_MAX)):
            late = self._clock() - self.loop_due
            if self._patience_s < late < self._busy_timeout_s:
                self._step()
                pause = self._patience_s / STEPS
            else:
                pause = max(self._patience_s - late, self._patience_s / STEPS)
