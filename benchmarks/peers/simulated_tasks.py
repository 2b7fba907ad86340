"""The real driver of a batch job, with simulated workers that finish each task at once."""

from __future__ import annotations

import pickle
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import anyio
import numpy as np

from benchmarks.child import Link
from laminar.batch import protocol
from laminar.batch.driver.job import JobRequest, Stage
from laminar.batch.driver.pool import open_pool
from laminar.batch.publisher import Destination
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.batch.spec import JobSpec
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import WorkerProcess
from laminar.hosting.local import LocalHost
from laminar.model import NodeId
from laminar.shuffle.retained.handle import Layout, Location, ShuffleOutput

THREADS = 4
STAGES_PER_LOSS = 10
COMMAND_BYTES_MAX = 1000
"""Longer commands carry handles or addresses, which a simulated worker does not need."""


def run(link: Link, *, workers: int, stages: int, tasks: int) -> None:
    """Report the driver's CPU seconds, and the memory that the job adds to its process."""
    host, before_bytes, before_s = _Host(workers, tasks), rss_bytes(), time.process_time()
    retries = anyio.run(_job, host, stages, tasks)
    seconds = time.process_time() - before_s - host.seconds
    link.report(seconds=seconds, bytes=peak_rss_bytes() - before_bytes, retries=retries)


async def _job(host: _Host, stages: int, tasks: int) -> int:
    size = WorkerSize(host.workers, THREADS, 4 << 30)
    nowhere = Destination(JobSpec.of_named((), 1, size, out="out"), Path(), "", is_private=True)
    request = JobRequest(protocol.JobSettings(0), nowhere, time.perf_counter(), None, False)
    async with open_pool(host, size, (), 60) as pool, pool.job(request) as job:
        for number in range(stages):
            spec = TaskSpec(1, (Input(number - 1, range(tasks)),) if number else ())
            job.add(Stage(number, "", StageSpec([spec] * tasks), _Nothing(), range(tasks), str))
            if number:
                job.release(number - 1)
            if number % STAGES_PER_LOSS == 1:
                host.processes.pop(0).kill("was reclaimed")
            completed = await job.next_completed()
            if [output.value for output in completed.outputs] != [
                (number, n) for n in range(tasks)
            ]:
                raise AssertionError(f"stage {number} has the outputs of other tasks")
        return job.progress.retries


class _Nothing:
    def run(self, *_: object) -> protocol.Output:
        raise NotImplementedError


class _Host(LocalHost):
    def __init__(self, workers: int, partitions: int) -> None:
        super().__init__(workers)
        self.seconds = 0.0
        """The CPU time of the simulated workers."""
        self.processes: list[_Worker] = []
        self._sizes, self._ids = np.full(partitions, 1 << 16, np.uint32), count()

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> _Worker:  # type: ignore[override]
        self.processes.append(_Worker(name, NodeId(arguments[0]), self))
        return self.processes[-1]

    def output(self, node: NodeId, order: protocol.RunTask) -> protocol.Output:
        identity, sizes = next(self._ids).to_bytes(16), self._sizes
        layout = Layout(f"stage {order.task.stage}", len(sizes), bytes(500), (0,), ())
        location = Location(node, 1, identity, 0, 0, 0, 0)
        handle = ShuffleOutput(
            layout, location, identity, None, (sizes >> 6).astype(np.uint16), sizes
        )
        return protocol.Output(1, 1, handle, value=tuple(order.task))


class _Worker(WorkerProcess):
    def __init__(self, name: str, node: NodeId, host: _Host) -> None:
        super().__init__(name)
        self.pid, self._node, self._host = 1, node, host
        self._send: Callable[[bytes], None] = lambda _: None
        self._exited = anyio.Event()

    async def write(self, data: bytes) -> None:
        started, position, replies = time.process_time(), 0, []
        while position < len(data):
            start = data.index(b"\n", position) + 1
            position = start + int(data[position:start])
            if position - start <= COMMAND_BYTES_MAX:
                order = pickle.loads(data[start:position])
                if isinstance(order, protocol.RunTask):
                    replies.append(
                        protocol.Finished(order.attempt, self._host.output(self._node, order))
                    )
        for reply in () if self._exited.is_set() else replies:
            self._send(protocol.encode_report(reply)[:-1])
        self._host.seconds += time.process_time() - started

    async def follow(self, on_stdout: Callable[[bytes], None], on_stderr: object = None) -> int:
        self._send = on_stdout
        on_stdout(protocol.encode_report(protocol.Ready("127.0.0.1:1"))[:-1])
        await self.wait()
        return 0

    async def wait(self) -> None:
        await self._exited.wait()

    def kill(self, why: str = "") -> None:
        self._why = self._why or why
        self._exited.set()

    async def close_input(self) -> None:
        self.kill()

    async def aclose(self) -> None:
        self.kill()
