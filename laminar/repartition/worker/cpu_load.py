"""Whether a worker is limited by its cores, rather than by a disk or a link."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

PERIOD_S: Final = 0.25
SATURATED: Final = 0.85
"""The share of its cores' time that a saturated worker uses."""


class CpuLoad:
    """The CPU time of this process, over consecutive periods."""

    def __init__(
        self,
        cores: int,
        clock: Callable[[], float] = time.monotonic,
        cpu_clock: Callable[[], float] = time.process_time,
    ) -> None:
        self._cores = cores
        self._clock, self._cpu_clock = clock, cpu_clock
        self._since, self._cpu_s = clock(), cpu_clock()
        self._saturated = False

    def is_saturated(self) -> bool:
        """Whether the cores were busy in the last complete period."""
        now = self._clock()
        if (elapsed_s := now - self._since) >= PERIOD_S:
            cpu_s = self._cpu_clock()
            self._saturated = cpu_s - self._cpu_s >= SATURATED * self._cores * elapsed_s
            self._since, self._cpu_s = now, cpu_s
        return self._saturated
