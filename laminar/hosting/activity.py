"""Tells a worker that is silent because a call holds the GIL from one that is stopped.

A thread that waits for the GIL wakes up every few milliseconds, which the kernel counts. A process
that is stopped by a signal, a debugger or a frozen control group is not scheduled at all.
"""

from __future__ import annotations


class ActivityProbe:
    """Observes the process ``pid`` of this machine."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._switches = 0

    def has_run(self) -> bool:
        """Whether the process was scheduled since the last call."""
        import psutil  # most jobs end before any worker is silent

        try:
            process = psutil.Process(self._pid)
            status, switches = process.status(), sum(process.num_ctx_switches())
        except psutil.NoSuchProcess:
            return False
        before, self._switches = self._switches, switches
        if status in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP):
            return False
        is_counted = switches > 0  # some sandboxes always report zero
        return status == psutil.STATUS_RUNNING or not is_counted or switches != before
