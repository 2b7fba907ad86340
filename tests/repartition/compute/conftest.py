import sys

import anyio
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import HashPartitioner
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import MIB, divide
from laminar.io.write.part_files import part_files
from laminar.partition.hash_partitioner import runs
from laminar.repartition.coordinator.results import Results
from laminar.repartition.map_partitions import compute_spec, named_inputs
from laminar.repartition.planner.compute_plan import plan_compute
from laminar.repartition.protocol import Assignment
from laminar.repartition.worker.function_sink import FunctionSink


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def rows(tmp_path):
    pq.write_table(pa.table({"k": range(20)}), tmp_path / "rows.parquet")
    return {"rows": tmp_path / "rows.parquet"}


@pytest.fixture
def compute(tmp_path, monkeypatch):
    """Plans a job and runs one worker's sink in this process, writing to ``tmp_path / "out"``."""
    monkeypatch.setattr(sys, "path", sys.path[:])

    async def run(function, inputs, by="k", broadcast=(), partitions=3, held=64 * MIB, **options):
        out = tmp_path / "out"
        out.mkdir(exist_ok=True)
        named = named_inputs(
            {name: (str(it),) for name, it in inputs.items()}, by, broadcast, InputOptions()
        )
        spec = compute_spec(
            function, named, partitions, WorkerSize(1, 1, 64 * MIB), out=out, **options
        )
        planned, results = plan_compute(spec, spec.compute), Results()
        results.plan = planned.compute
        results.warnings = list(planned.compute.query.warnings if planned.compute.query else ())

        def report(message):
            results.add(0, message)
            results.warnings += getattr(message, "warnings", ())

        job = Assignment(spec, planned.plan.layout, out, "ab", ("",), (1,))
        sink = FunctionSink(
            0,
            job,
            spec.compute.function,
            planned.compute,
            divide(held, 1),
            part_files(out),
            report,
        )
        for source, splits in planned.packs(1):
            keys = HashPartitioner(named[source].by, ["a"], partitions, hash=planned.compute.hash)
            read = sink.inputs[source].split_reader()
            for batch in (one for split in splits for one in read(split)):
                ((_, part),) = keys.split(batch)
                sink.hold(source, part, runs(keys.vnodes(part)))
                await sink.drain()
        try:
            async with anyio.create_task_group() as tasks:
                sink.start(tasks)
                await sink.finish()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        return results

    return run
