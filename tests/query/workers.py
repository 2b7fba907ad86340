"""Workers in this process, which start much faster than real ones; and how results compare.

They are the real nodes, planner and stage runners. Only the driver's messages are left out.
"""

import math
from collections import defaultdict
from contextlib import AsyncExitStack, ExitStack
from decimal import Decimal
from typing import NamedTuple

import anyio
import duckdb
import pyarrow as pa
from datafusion import SessionConfig, SessionContext

import laminar
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.output_options import OutputOptions
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.memory import Memory
from laminar.query.plan.stages import Size, StagePlanner
from laminar.query.planning import plan_query
from laminar.query.protocol import Assignment
from laminar.query.sql import job_of
from laminar.query.worker.runner import StageRunner
from laminar.repartition.map_partitions import reading_inputs


class Outcome(NamedTuple):
    table: pa.Table
    stages: list
    sizes: list
    notes: tuple
    spilled_bytes: int


def without_memory(monkeypatch):
    """Every shuffle spills, every partition is a task, and no build side is broadcast."""
    for share in ("buffer_bytes", "task_bytes", "broadcast_bytes"):
        monkeypatch.setattr(Memory, share, 0)


def run(text, inputs, workers=3, **options):
    sources = {name: (str(path),) for name, path in inputs.items()}
    with ExitStack() as stack:
        job = job_of(
            text,
            reading_inputs(sources, InputOptions(), **options),
            WorkerSize(workers, 1, 1 << 30),
            stack,
            out=None,
            partitions=2 * workers + 1,
            writing=OutputOptions(),
        )
        folders = [stack.enter_context(temporary_folder()) for _ in range(workers)]
        return anyio.run(_run, job, plan_query(job), folders)


async def _run(job, plan, folders):
    names = [f"w{number}" for number in range(len(folders))]
    streams, stages, kvs = defaultdict(bytes), [], laminar.InMemoryKv.cluster(names)

    def receive(rows):
        streams[rows.task] += rows.data

    async with AsyncExitStack() as stack:
        nodes = [laminar.Node(laminar.NodeConfig(name), kv=kvs[name]) for name in names]
        for node in nodes:
            await stack.enter_async_context(node)
        shuffles = await stack.enter_async_context(anyio.create_task_group())
        assignment = Assignment(job.text, job.spec, plan, dict.fromkeys(names, ""), "0", None)
        runners = [
            StageRunner(node, assignment, folder, shuffles, receive)
            for node, folder in zip(nodes, folders, strict=True)
        ]
        planner = StagePlanner(len(names), Memory(1 << 30).broadcast_bytes, plan.scanned_bytes)
        steps, sizes = planner.stages(plan.root, plan.schema), [None]
        while not stages or stages[-1].output is not None:
            stages.append(steps.send(sizes[-1]))
            async with anyio.create_task_group() as tasks:
                for runner in runners:
                    tasks.start_soon(runner.run, stages[-1])
            outputs = [runner.output for runner in runners]
            sizes.append(Size(sum(it.rows for it in outputs), sum(it.size_bytes for it in outputs)))
        released = sorted(number for stage in stages for number in stage.releases)
        assert released == [stage.number for stage in stages[:-1]]
    table = pa.concat_tables(pa.ipc.open_stream(streams[n]).read_all() for n in sorted(streams))
    spilled_bytes = sum(runner.spilled_bytes for runner in runners)
    return Outcome(table, stages, sizes[1:], plan.notes, spilled_bytes)


def datafusion_alone(text, inputs, partitions=1):
    context = SessionContext(SessionConfig().with_target_partitions(partitions))
    for name, path in inputs.items():
        context.register_parquet(name, str(path))
    return context.sql(text).to_arrow_table()


def duckdb_alone(text, inputs):
    with duckdb.connect() as connection:
        for name, path in inputs.items():
            connection.read_parquet(f"{path}/*").create_view(name)
        return connection.sql(text.replace("first_value(v order", "first(v order")).to_arrow_table()


def assert_same(found, expected, *, ordered, tolerance=1e-9):
    """Floating-point sums depend on their order, and engines round decimals differently."""
    left, right = (_rows(table, ordered) for table in (found, expected))
    assert len(left) == len(right)
    for ours, theirs in zip(left, right, strict=True):
        pairs = zip(ours, theirs, strict=True)
        assert all(_close(a, b, tolerance) for a, b in pairs), (ours, theirs)


def _rows(table, ordered):
    rows = list(zip(*(column.to_pylist() for column in table.columns), strict=True))
    return rows if ordered else sorted(rows, key=lambda row: list(map(_sort_key, row)))


def _sort_key(value):
    is_number = isinstance(value, int | float | Decimal)
    return f"{float(value) + 0.0:.4f}" if is_number else repr(value)


def _close(a, b, tolerance):
    if a == b or a is None or b is None or not {type(a), type(b)} & {float, Decimal}:
        return a == b
    return repr(a) == repr(b) or math.isclose(a, b, rel_tol=1e-9, abs_tol=tolerance)
