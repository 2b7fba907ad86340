"""The progress bar that a call shows in a Jupyter notebook, unless it has ``on_progress``."""

from __future__ import annotations

import html
import sys
from typing import Any, Final

from laminar.batch.summary import Snapshot

LOSSES_SHOWN: Final = 3
"""The number of recent messages on losses that are listed below the bar."""


class ProgressBar:
    """Shows the latest snapshot of a job with IPython's ``display`` function.

    Snapshots arrive in the context's background thread, but only the cell's own thread knows where
    its output belongs. So :meth:`record` stores a snapshot, and the cell calls :meth:`draw`.
    """

    def __init__(self, display: Any) -> None:
        self._display = display
        self._latest: Snapshot | None = None
        self._display_handle: Any = None
        """IPython's handle to update the bar; ``None`` until the bar is first drawn."""

    @classmethod
    def in_kernel(cls) -> ProgressBar | None:
        """Return a bar in a Jupyter kernel, and ``None`` elsewhere. Never imports IPython."""
        get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
        if get_ipython is None or not hasattr(get_ipython(), "kernel"):
            return None
        return cls(sys.modules["IPython.display"].display)

    def record(self, snapshot: Snapshot) -> None:
        """Store ``snapshot`` for the next :meth:`draw`; this is the job's progress callback."""
        self._latest = snapshot

    def draw(self, outcome: str = "") -> None:
        """Show the latest snapshot. The last call passes an ``outcome``, such as "finished"."""
        snapshot = self._latest
        if snapshot is None:
            return
        if self._display_handle is not None:
            self._display_handle.update(_render(snapshot, outcome), raw=True)
        elif not outcome:  # a job that ends before its bar is visible shows none
            bundle = _render(snapshot, outcome)
            self._display_handle = self._display(bundle, raw=True, display_id=True)


def _render(snapshot: Snapshot, outcome: str) -> dict[str, str]:
    """Return the bar as a MIME bundle."""
    fraction, label = _progress_of(snapshot)
    if outcome == "finished":
        fraction = 1.0
    elif outcome and fraction is None:
        fraction = 0.0
    # Without a value, the browser draws an indeterminate bar.
    value_attribute = "" if fraction is None else f' value="{fraction:.3f}"'
    lines = [f"{outcome or label}, {snapshot.seconds:.1f} s", *snapshot.losses[-LOSSES_SHOWN:]]
    html_text = "<br>".join(map(html.escape, lines))
    return {
        "text/plain": "\n".join(lines),
        "text/html": f"<progress{value_attribute}></progress> {html_text}",
    }


def _progress_of(snapshot: Snapshot) -> tuple[float | None, str]:
    """Return the finished fraction of the job (``None`` if unknown), and a label."""
    # A query plans its stages as it runs, so its bar covers only the running stages.
    running = [stage for stage in snapshot.stages if not stage.is_finished]
    if running:
        finished_tasks = sum(stage.tasks_finished for stage in running)
        tasks = sum(stage.tasks for stage in running)
        numbers = ", ".join(str(stage.number) for stage in running)
        return finished_tasks / tasks, f"stage {numbers}: {finished_tasks:,} of {tasks:,} tasks"
    if snapshot.computed is None:
        return None, snapshot.phase

    # For a function, reading and computing each fill half of the bar.
    computed, partitions = snapshot.computed
    read_fraction = 1.0
    if snapshot.bytes_total:
        read_fraction = min(1.0, snapshot.bytes_read / snapshot.bytes_total)
    label = f"{snapshot.rows_read:,} rows read, {computed:,} of {partitions:,} partitions computed"
    return (read_fraction + computed / partitions) / 2, label
