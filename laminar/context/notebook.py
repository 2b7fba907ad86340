"""The progress bar of a call in a Jupyter kernel."""

from __future__ import annotations

import html
import sys
from typing import Any, Final

from laminar.batch.summary import Snapshot

EVENTS_SHOWN: Final = 3


class ProgressBar:
    """Snapshots arrive in another thread. Only the cell's own knows where its output belongs."""

    def __init__(self, display: Any) -> None:
        self._display = display
        self._latest: Snapshot | None = None
        self._handle: Any = None

    @classmethod
    def in_kernel(cls) -> ProgressBar | None:
        """None in other programs, for which IPython is not imported."""
        shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
        return cls(sys.modules["IPython.display"].display) if hasattr(shell, "kernel") else None

    def record(self, snapshot: Snapshot) -> None:
        """The progress callback."""
        self._latest = snapshot

    def draw(self, outcome: str = "") -> None:
        """Show the latest snapshot, or how the call has ended if the bar is visible."""
        if (snapshot := self._latest) is None or (outcome and self._handle is None):
            return
        share, what = _state(snapshot)
        share = 1.0 if outcome == "finished" else share
        lines = [f"{outcome or what}, {snapshot.seconds:.1f} s", *snapshot.losses[-EVENTS_SHOWN:]]
        value = "" if share is None and not outcome else f' value="{share or 0:.3f}"'
        bundle = {
            "text/plain": "\n".join(lines),
            "text/html": f"<progress{value}></progress> {'<br>'.join(map(html.escape, lines))}",
        }
        if self._handle is None:
            self._handle = self._display(bundle, raw=True, display_id=True)
        else:
            self._handle.update(bundle, raw=True)


def _state(snapshot: Snapshot) -> tuple[float | None, str]:
    """A query plans its stages as it runs, so its bar is that of the running ones."""
    if running := [stage for stage in snapshot.stages if not stage.is_finished]:
        done, tasks = sum(it.tasks_finished for it in running), sum(it.tasks for it in running)
        numbers = ", ".join(str(stage.number) for stage in running)
        return done / tasks, f"stage {numbers}: {done:,} of {tasks:,} tasks"
    if snapshot.computed is None:
        return None, snapshot.phase
    done, partitions = snapshot.computed
    read = min(1.0, snapshot.bytes_read / snapshot.bytes_total) if snapshot.bytes_total else 1.0
    what = f"{snapshot.rows_read:,} rows read, {done:,} of {partitions:,} partitions computed"
    return (read + done / partitions) / 2, what
