"""The real driver and SQL program, with simulated workers that finish each task at once."""

from __future__ import annotations

import io
import math
import os
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import anyio
import numpy as np

from benchmarks.child import Link
from laminar.arrow.buffer.segments import narrowed
from laminar.batch import protocol
from laminar.batch.driver.pool import open_pool
from laminar.batch.driver.running import run_program
from laminar.batch.output.results import TaskFiles
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Summary
from laminar.batch.worker.merging import MergeWork
from laminar.batch.worker.process_memory import peak_rss_bytes
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import WorkerProcess
from laminar.hosting.local import LocalHost
from laminar.io.input_options import InputOptions
from laminar.model import NodeId
from laminar.query.job import SqlJob
from laminar.query.planning import plan_query
from laminar.query.program import QueryProgram
from laminar.query.worker.key_values import ANY_VALUES
from laminar.shuffle.retained.handle import Layout, Location, ShuffleOutput

THREADS = 4
QUERY = "select * from orders join lineitem on o_orderkey = l_orderkey"
ROW_BYTES = 160
REPORT_INTERVAL_S = 1.0
ADDRESS, CLUSTER = "127.0.0.1:40000", "laminar-batch"
"""Each handle has those of its holder. Nothing connects to this address."""


def run(link: Link, *, workers: int, gib: int, tables: Mapping[str, str], scratch: str) -> None:
    """Join as many links to the files of ``tables`` as make ``gib`` of rows; report the cost."""
    size = WorkerSize(workers, THREADS, THREADS << 30)
    with TemporaryDirectory(dir=scratch) as folder:
        plan = _program(tables, size, folder).plan
        copies = math.ceil((gib << 30) / sum(table.size_bytes for table in plan.tables.values()))
        inputs = {
            name: _linked(Path(path), Path(folder, name), copies) for name, path in tables.items()
        }
        host, started = SimulatedHost(workers), time.process_time()
        program = _program(inputs, size, folder)
        planning_s = time.process_time() - started
        summary = anyio.run(simulate, program, host)
        seconds = time.process_time() - started - host.seconds
    link.report(
        seconds=seconds,
        planning_s=planning_s,
        sent_bytes=host.sent_bytes,
        received_bytes=host.received_bytes,
        peak_bytes=peak_rss_bytes(),
        tasks=sum(stage.tasks for stage in summary.stages),
    )


def _linked(source: Path, folder: Path, copies: int) -> str:
    folder.mkdir()
    for file in source.glob("*.parquet"):
        for number in range(copies):
            os.link(file, folder / f"{number}-{file.name}")
    return str(folder)


def _program(tables: Mapping[str, str], size: WorkerSize, folder: str) -> QueryProgram:
    inputs = make_named_inputs({name: (path,) for name, path in tables.items()}, InputOptions())
    out = Path(folder, "result")
    out.mkdir(exist_ok=True)
    job, cache = (
        SqlJob.of(QUERY, JobSpec.of_named(inputs, None, size, out=out), writes_files=False),
        InputCache(),
    )
    return QueryProgram(job, plan_query(job, cache), cache, is_remote=False)


async def simulate(program: QueryProgram, host: SimulatedHost) -> Summary:
    """Run a join, whose last stage must be given exactly the rows that the scans wrote."""
    async with open_pool(host, program.spec.size, (), 60) as pool:
        await pool.start()
        await pool.wait_ready()
        summary = await run_program(program, pool, None, wants_totals=False)
    *scans, join = summary.stages
    if join.rows != sum(stage.rows for stage in scans):
        raise AssertionError(f"the join has read {join.rows:,} rows of {scans}")
    return summary


class SimulatedHost(LocalHost):
    """Its workers spread the rows of each task evenly over the partitions."""

    def __init__(self, workers: int) -> None:
        super().__init__(workers)
        self.seconds = 0.0
        """The CPU time of the simulated workers."""
        self.sent_bytes = self.received_bytes = 0
        self.stages: dict[int, protocol.DefineStage] = {}
        self._ids = count()

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> Any:
        """See ``Host``."""
        return _Worker(name, NodeId(arguments[0]), self)

    def output(self, node: NodeId, order: protocol.RunTask) -> protocol.Output:
        """What the task would return, with a handle of the real size."""
        stage = self.stages[order.task.stage]
        tiles = [tile for share in order.shares.values() if share for tile in share.tiles]
        rows = sum(int(tile.rows.sum()) for tile in tiles)
        selected = keys = None
        if isinstance(stage.work, MergeWork):
            (_, band), ranging = order.argument, stage.work.ranging
            own = ranging.partitions_of(band)
            partitions, selected = ranging.partitions, narrowed(np.arange(own.start, own.stop))
        elif stage.work.emission.destination is not None:
            return protocol.Output(rows, value=[TaskFiles()])
        else:
            rows = order.argument.size_bytes // ROW_BYTES
            keys = dict.fromkeys(stage.work.emission.observed, ANY_VALUES)  # prunes no scan
            partitions = stage.ranging.ranges if stage.ranging else stage.work.emission.partitions
        described = partitions if selected is None else len(selected)
        counts = np.diff(np.arange(described + 1) * rows // described)
        identity = next(self._ids).to_bytes(16)
        layout = Layout(f"stage {order.task.stage}", partitions, bytes(1000), (0,), ())
        location = Location(
            node, time.time_ns(), identity, rows * ROW_BYTES, 1 << 20, 0, 0, ADDRESS, CLUSTER
        )
        arrays = selected, narrowed(counts), narrowed(counts * ROW_BYTES)
        handle = ShuffleOutput(layout, location, identity, *arrays)
        return protocol.Output(rows, rows * ROW_BYTES, handle, bytes(16), value=keys)


class _Worker(WorkerProcess):
    def __init__(self, name: str, node: NodeId, host: SimulatedHost) -> None:
        super().__init__(name)
        self.pid, self._node, self._host = 1, node, host
        self._on_line: Callable[[bytes], None] = lambda _: None
        self._exited = anyio.Event()

    async def write(self, data: bytes) -> None:
        started, source, lines = time.process_time(), io.BytesIO(data), []
        while order := protocol.read_command(source):
            if isinstance(order, protocol.DefineStage):
                self._host.stages[order.stage] = order
            elif isinstance(order, protocol.RunTask):
                output = self._host.output(self._node, order)
                lines.append(protocol.encode_report(protocol.Finished(order.attempt, output)))
        self._host.sent_bytes += len(data)
        self._host.seconds += time.process_time() - started
        for line in lines:
            self._send(line)

    def _send(self, line: bytes) -> None:
        self._host.received_bytes += len(line)
        self._on_line(line[:-1])

    async def follow(self, on_stdout: Callable[[bytes], None], on_stderr: object = None) -> int:
        self._on_line = on_stdout
        self._send(protocol.encode_report(protocol.Ready("127.0.0.1:1")))
        while not self._exited.is_set():
            self._send(protocol.encode_report(protocol.Report()))
            with anyio.move_on_after(REPORT_INTERVAL_S):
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
