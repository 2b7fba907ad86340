"""Detects that transfers wait for the GIL, and shortens the switch interval meanwhile.

A thread that releases the GIL, even for a call that cannot block, waits one *switch interval* to
get it back from a thread that runs Python. The default of 5 ms is the time of several MiB of rows.

Invariant: the interval differs from the host's only for ``SHORTENED_S`` after a transfer has
waited, and only if the host has left it at Python's default. See ``docs/design/gil.md``.
"""

from __future__ import annotations

import logging
import os
import resource
import sys
from collections import deque
from math import inf, isclose
from threading import Timer
from time import monotonic, sleep
from typing import Final

from laminar.support.gil_statistics import DEFAULT_INTERVAL_S, GilStatistics

_log = logging.getLogger(__name__)

SHORT_INTERVAL_S: Final = 0.000023
"""An unusual value, so that it cannot be mistaken for a choice of the host."""

SHORTENED_S: Final = 0.5
"""The short interval hides the waits, so the next check needs the default one again."""

RELEASE_S: Final = 0.00005
"""How long a check releases the GIL: enough for another thread to wake up and take it."""

WAIT_S_MIN: Final = 0.001
"""Threads that only pass rows to each other cause shorter waits."""

CHECK_INTERVAL_S: Final = 0.05

CHECK_SPACING: Final = 20
"""A check that has waited is followed by so many times its wait, or so many reads and writes."""

RECENT_S: Final = 60.0
RECENT_WAITS_MAX: Final = 256


class GilMonitor:
    """Measures the waits of transfers. Any thread may call it; a race only repeats a check."""

    def __init__(self) -> None:
        self._checks = self._waits = 0
        self._recent: deque[tuple[float, float]] = deque(maxlen=RECENT_WAITS_MAX)
        """The time and the duration of the latest waits."""
        self._next_check_at = self._spaced_until = -inf
        self._calls_to_skip = 0
        self._timer: Timer | None = None

    def record_transfer(self, *, may_shorten: bool) -> None:
        """Call with each read or write that moves rows or barriers. It checks now and then."""
        now = monotonic()
        if now < self._next_check_at:
            return
        if now < self._spaced_until and self._calls_to_skip > 0:
            self._calls_to_skip -= 1
            return
        if self._timer is None:  # the host may have saved the short interval, and set it again
            self.restore()
        wait_s = measure_wait_s()
        now = monotonic()
        self._checks += 1
        self._next_check_at = now + CHECK_INTERVAL_S
        if wait_s < WAIT_S_MIN:
            return
        self._waits += 1
        self._recent.append((now, wait_s))
        # A shorter interval does not help against C code, so the checks must not add many waits.
        self._spaced_until, self._calls_to_skip = now + CHECK_SPACING * wait_s, CHECK_SPACING
        if may_shorten and _has_interval(DEFAULT_INTERVAL_S):
            self._shorten()

    def _shorten(self) -> None:
        # A thread, because the host may block or stop the event loop.
        self._timer = timer = Timer(SHORTENED_S, self.restore)
        timer.name, timer.daemon = "laminar-switch-interval", True
        try:
            sys.setswitchinterval(SHORT_INTERVAL_S)
            self._next_check_at = monotonic() + SHORTENED_S
            timer.start()
            if self._timer is not timer:  # another thread has cancelled it
                self.restore()
        except RuntimeError as error:  # the interpreter is exiting, or has too many threads
            self.restore()
            _log.debug("the switch interval stays at its default: %s", error)
        except BaseException:
            self.restore()
            raise

    def restore(self) -> None:
        """Restore the default interval, unless the host has set its own in the meantime."""
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()
        if _has_interval(SHORT_INTERVAL_S):
            sys.setswitchinterval(DEFAULT_INTERVAL_S)
            self._next_check_at = -inf

    def reset_after_fork(self) -> None:
        """A child has the parent's interval, but neither its timer nor its transfers."""
        vars(self).update(vars(GilMonitor()))
        self.restore()

    def statistics(self) -> GilStatistics:
        """Return a snapshot."""
        since = monotonic() - RECENT_S
        recent = [wait_s for at, wait_s in self._recent.copy() if at > since]
        return GilStatistics(
            self._checks, self._waits, max(recent, default=0.0), sys.getswitchinterval()
        )


def measure_wait_s() -> float:
    """Release the GIL briefly, and return how long it took to get it back from other threads."""
    suspensions, began = _suspensions(), monotonic()
    sleep(RELEASE_S)
    wait_s = monotonic() - began
    # A thread that has merely waited for a core has blocked only once, for the sleep.
    has_only_slept = sys.platform == "linux" and _suspensions() - suspensions <= 1
    return 0.0 if has_only_slept else wait_s


def _suspensions() -> int:
    """How often this thread has blocked; only Linux counts that."""
    if sys.platform != "linux":
        return 0
    return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw


def _has_interval(interval_s: float) -> bool:
    return isclose(sys.getswitchinterval(), interval_s)


GIL_MONITOR: Final = GilMonitor()
"""There is one, because the switch interval belongs to the process."""

os.register_at_fork(after_in_child=GIL_MONITOR.reset_after_fork)
