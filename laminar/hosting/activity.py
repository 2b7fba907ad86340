"""Tells a worker that is silent because a call holds the GIL from one that is stopped.

A thread that waits for the GIL wakes up every few milliseconds, which the kernel counts. A process
that is stopped by a signal, a debugger or a frozen control group is not scheduled at all.
"""

from __future__ import annotations

import subprocess
from pathlib import Path


class ActivityProbe:
    """Observes the process ``pid`` of this machine."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._counters: list[str] = []

    def has_run(self) -> bool:
        """Whether the process was scheduled since the last call."""
        try:
            lines = Path(f"/proc/{self._pid}/status").read_text(errors="replace").splitlines()
        except OSError:  # it has exited, or the system is not Linux
            return not Path("/proc/self/status").exists() and self._is_runnable_by_ps()
        fields = dict(line.partition(":")[::2] for line in lines)
        state = fields.get("State", "").strip()[:1]
        before = self._counters
        self._counters = [value for name, value in fields.items() if name.endswith("ctxt_switches")]
        if state in ("T", "t"):
            return False
        is_counted = any(map(int, self._counters))  # some sandboxes always report zero
        return state == "R" or not is_counted or self._counters != before

    def _is_runnable_by_ps(self) -> bool:
        command = ["/bin/ps", "-o", "state=", "-p", str(self._pid)]
        state = subprocess.run(command, capture_output=True, check=False).stdout.strip()
        return bool(state) and not state.startswith(b"T")
