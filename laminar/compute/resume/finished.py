"""``FinishedPartitions``: the results of a run of ``map_partitions``, and of the run it resumes."""

from __future__ import annotations

import threading
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import anyio.to_thread
import pyarrow as pa

from laminar.batch.driver.job import Job
from laminar.batch.output.publisher import TaskOutput
from laminar.batch.output.results import TaskFiles
from laminar.batch.request.spec import JobSpec
from laminar.compute.plan import ComputePlan
from laminar.compute.results.agreement import Agreement, files_of
from laminar.compute.resume.identity import FUNCTION_CHANGED, Identity
from laminar.compute.resume.manifest import MapManifest
from laminar.errors import FunctionError, OutputError, ResumeError
from laminar.io.commit.outputs import STARTS_OVER
from laminar.io.location import display_name
from laminar.io.naming import MANIFEST
from laminar.io.schema import unpack_schema
from laminar.storage.cloud.retries import no_retries_once
from laminar.support.units import plural

FLUSH_WAIT_S: Final = 5.0

INTERVAL_S: Final = 1.0
"""Google Cloud Storage replaces an object at most once a second."""

UNASKED_DELAY_S: Final = 2.0
"""Without ``resume``, a job that fails this soon after its first result leaves nothing behind."""

CPU_SHARE_MAX: Final = 0.1


class FinishedPartitions:
    """Methods raise the errors of a job, and ``ResumeError`` if the job must start over.

    ``identity`` is None if the job cannot be resumed.
    """

    def __init__(
        self, job: Job, output: TaskOutput, spec: JobSpec, identity: Identity | None
    ) -> None:
        self.earlier: MapManifest | None = None
        self.resumed: dict[int, TaskFiles] = {}
        self.numbers: set[int] = set()
        """The partitions that have a result, from either run."""
        self._job, self._output, self._spec, self._identity = job, output, spec, identity
        self._mismatch: ResumeError | None = None
        self._agreement = Agreement()
        self._stored_schemas: dict[tuple[str, ...], pa.Schema] = {}
        """The schema in which a table stores results, by the columns that the function returned."""
        self._saver: _Saver | None = None

    @property
    def rows_saved(self) -> int:
        """The rows that a later run would not compute again."""
        return self._saver.rows if self._saver else 0

    async def load(self) -> None:
        """Read the manifest of the earlier run, if this one resumes it."""
        text = await anyio.to_thread.run_sync(self._output.saved)
        if text is None or self._identity is None:
            return
        try:
            earlier = MapManifest.decode(text, f"{display_name(self._output.place)}/{MANIFEST}")
            earlier.check_options(self._spec)
        except ResumeError as error:
            self._mismatch = error
            return
        change = earlier.function_change(self._identity)
        if change and self._spec.resume_name is None:
            if change == FUNCTION_CHANGED:  # the value may be a script's own --resume flag
                change += "; to continue despite that, name each run, as in resume='monday'"
            self._mismatch = ResumeError(change)
        else:
            self.earlier = earlier

    @asynccontextmanager
    async def saving(self, plan: ComputePlan, *, cautious: bool) -> AsyncIterator[None]:
        """Take over the earlier results, and store those that are added within the block."""
        if self._identity is None:
            yield
            return
        if self._mismatch is not None:
            raise self._mismatch  # only now: a job that cannot be planned must not discard work
        manifest = MapManifest.of(self._spec, plan, self._identity, cautious=cautious)
        if self.earlier is not None:
            self.earlier.check_inputs(manifest)
            manifest.identity = self.earlier.identity or self._identity
            manifest.rules = self.earlier.rules
            await self._take_over(self.earlier, self._identity)
        saver = self._saver = _Saver(self._output, manifest, self.resumed)
        failure: BaseException | None = None
        try:
            yield
        except BaseException as error:
            failure = error
            raise
        finally:
            is_interrupted = not isinstance(failure, Exception | None)
            if failure is not None and not is_interrupted:
                with anyio.move_on_after(FLUSH_WAIT_S, shield=True):
                    await self._job.wait_for_flushes()
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(partial(saver.close, is_interrupted=is_interrupted))
            if failure is not None and saver.partitions and not isinstance(failure, STARTS_OVER):
                condition = "it passes resume, and the program and its arguments are unchanged"
                if self._spec.resume_name is not None:
                    condition = "it has the same name"
                self._job.announce(
                    f"{saver.partitions:,} of {plan.partitions:,} partitions are kept: "
                    f"the next run continues from there if {condition}"
                )

    def add(self, partition: int, result: TaskFiles) -> None:
        """The files of ``result`` are durable."""
        try:
            self._agreement.add(partition, result)
        except FunctionError as error:
            if not any(resumed.rows for resumed in self.resumed.values()):
                raise
            raise ResumeError("the function now returns other columns or types") from error
        if self.resumed and self._spec.writing.table and result.rows:
            stored = unpack_schema(result.schema).remove_metadata()
            before = self._stored_schemas.setdefault(result.columns, stored)
            if not stored.equals(before, check_metadata=True):
                raise ResumeError("the columns of the table have changed")
        self.numbers.add(partition)
        if self._saver is not None:
            self._saver.add(partition, result)

    async def _take_over(self, earlier: MapManifest, identity: Identity) -> None:
        results = earlier.results
        files = files_of(results.values())
        lost = await anyio.to_thread.run_sync(self._output.take_over, files)
        again = {file.partition for file in lost}
        self.resumed = {number: results[number] for number in results if number not in again}
        for partition, result in self.resumed.items():
            self.add(partition, result)
        self._job.warn(
            f"resumed: {len(self.resumed):,} of {earlier.partitions:,} partitions were finished"
        )
        if again:
            self._job.warn(
                f"warning: computing {plural(len(again), 'partition')} again, because files such "
                f"as {lost[0].name} are missing or were modified"
            )
        if not self.resumed:
            return
        if change := earlier.function_change(identity):
            self._job.warn(
                f"{change}, but the run has the same name, so the finished partitions keep their "
                "results; a new name computes all partitions"
            )
        elif earlier.identity is None and identity.sent:
            self._job.warn(
                "warning: the finished partitions are from Laminar 0.5, which did not record the "
                "program's arguments; if those differed, run the job again"
            )


class _Saver:
    """Stores finished partitions in the background, in a manifest that starts with ``results``.

    Invariant: the manifest names only durable files, and lags behind them by a few seconds at most.
    """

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
