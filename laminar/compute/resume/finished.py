"""``FinishedPartitions``: the results of a run of ``map_partitions``, and of the run it resumes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import anyio.to_thread

from laminar.batch.driver.job import Job
from laminar.batch.output.publisher import TaskOutput
from laminar.batch.output.results import TaskFiles
from laminar.batch.request.spec import JobSpec
from laminar.compute.plan import ComputePlan
from laminar.compute.results import Agreement
from laminar.compute.resume.manifest import MapManifest
from laminar.compute.resume.saver import Saver
from laminar.errors import FunctionError
from laminar.io.commit.outputs import MISLED
from laminar.io.location import display_name
from laminar.io.naming import MANIFEST
from laminar.io.target import RESTART_REMEDY
from laminar.support.units import plural

FLUSH_WAIT_S: Final = 5.0


class FinishedPartitions:
    """``digest`` is that of the function. Methods raise the errors of a job."""

    def __init__(self, job: Job, output: TaskOutput, spec: JobSpec, digest: str) -> None:
        self.earlier: MapManifest | None = None
        self.resumed: dict[int, TaskFiles] = {}
        self.numbers: set[int] = set()
        """The partitions that have a result, from either run."""
        self._job, self._output, self._spec, self._digest = job, output, spec, digest
        self._agreement = Agreement()
        self._saver: Saver | None = None

    @property
    def rows_saved(self) -> int:
        """The rows that a later run would not compute again."""
        return self._saver.rows if self._saver else 0

    async def load(self) -> None:
        """Read the manifest of the earlier run, if this one resumes it."""
        if (text := await anyio.to_thread.run_sync(self._output.saved)) is not None:
            self.earlier = MapManifest.decode(
                text, f"{display_name(self._output.place)}/{MANIFEST}"
            )
            self.earlier.check_options(self._spec)

    @asynccontextmanager
    async def saving(self, plan: ComputePlan, *, cautious: bool) -> AsyncIterator[None]:
        """Take over the earlier results, and store those that are added within the block."""
        manifest = MapManifest.of(self._spec, plan, cautious=cautious)
        if self.earlier is not None:
            self.earlier.check_inputs(manifest)
            manifest.functions = self.earlier.functions
            await self._take_over(self.earlier)
        saver = self._saver = Saver(self._output, manifest, self.resumed, self._digest)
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
            if failure is not None and saver.partitions and not isinstance(failure, MISLED):
                self._job.announce(
                    f"{saver.partitions:,} of {plan.partitions:,} partitions are kept: "
                    "resume=True or --resume continues from there"
                )

    def add(self, partition: int, result: TaskFiles) -> None:
        """The files of ``result`` are durable."""
        try:
            self._agreement.add(partition, result)
        except FunctionError as error:
            if not self.resumed:
                raise
            raise FunctionError(f"{error}; to change them, {RESTART_REMEDY}") from None
        self.numbers.add(partition)
        if self._saver is not None:
            self._saver.add(partition, result)

    async def _take_over(self, earlier: MapManifest) -> None:
        results = earlier.results
        files = [file for result in results.values() for file in result.files]
        lost = await anyio.to_thread.run_sync(self._output.take_over, files)
        again = {file.partition for file in lost}
        self.resumed = {key: result for key, result in results.items() if key not in again}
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
        if self.resumed and earlier.functions != [self._digest]:
            self._job.warn(
                "warning: the function has changed, and the finished partitions keep the results "
                f"of its earlier version; to compute all with this one, {RESTART_REMEDY}"
            )
