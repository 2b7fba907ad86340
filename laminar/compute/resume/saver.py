"""Stores the map manifest in the background while partitions finish.

Invariant: the manifest names only durable files, and lags behind them by a few seconds at most.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from typing import Final

from laminar.batch.output.publisher import TaskOutput
from laminar.batch.output.results import TaskFiles
from laminar.compute.results.agreement import files_of
from laminar.compute.resume.manifest import MapManifest
from laminar.errors import OutputError
from laminar.storage.cloud.retries import no_retries_once

INTERVAL_S: Final = 1.0
"""Google Cloud Storage replaces an object at most once a second."""

UNASKED_DELAY_S: Final = 2.0
"""Without ``resume``, a job that fails this soon after its first result leaves nothing behind."""

CPU_SHARE_MAX: Final = 0.1


class Saver:
    """Adds finished partitions to a stored manifest, which starts with ``results``."""

    def __init__(
        self,
        output: TaskOutput,
        manifest: MapManifest,
        results: Mapping[int, TaskFiles],
    ) -> None:
        self._count(results)
        self._output, self._manifest, self._results = output, manifest, dict(results)
        self._is_asked = output.destination.spec.resume
        self._is_stale = self._is_hurried = False
        self._error: OutputError | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._save_periodically, daemon=True)

    def add(self, partition: int, result: TaskFiles) -> None:
        """Raises the :class:`~laminar.errors.OutputError` of an earlier write."""
        if self._error is not None:
            raise self._error
        self._results[partition], self._is_stale = result, True
        if self._thread.ident is None and not self._closing.is_set():
            self._thread.start()

    def close(self, *, is_interrupted: bool) -> None:
        """Store the last results. That may fail: then the manifest has the earlier ones."""
        self._is_hurried = is_interrupted
        self._closing.set()
        if self._thread.ident is not None:
            self._thread.join()

    def _save_periodically(self) -> None:
        if not self._is_asked and self._closing.wait(UNASKED_DELAY_S):
            return
        try:
            with no_retries_once(lambda: self._is_hurried):
                while not self._closing.wait(max(INTERVAL_S, self._save() / CPU_SHARE_MAX)):
                    pass
                self._save()
        except OutputError as error:
            self._error = error

    def _save(self) -> float:
        """Returns the CPU time that it took."""
        started = time.thread_time()
        if self._is_stale:
            self._is_stale = False
            results = self._results.copy()
            self._output.save(self._manifest.encode(results), files_of(results.values()))
            self._count(results)
        return time.thread_time() - started

    def _count(self, saved: Mapping[int, TaskFiles]) -> None:
        self.partitions, self.rows = len(saved), sum(result.rows for result in saved.values())
