import shutil
import sys
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.protocol import Finished
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import PackedFunction
from laminar.compute.keys import with_keys
from laminar.compute.program import FunctionProgram
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import MIB
from tests.batch.thread_host import ThreadHost, run_on_threads


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def rows(tmp_path):
    pq.write_table(pa.table({"k": range(20)}), tmp_path / "rows.parquet")
    return {"rows": tmp_path / "rows.parquet"}


@pytest.fixture
def compute(tmp_path, monkeypatch):
    """Runs a job on one worker in this process, writing to ``tmp_path / "out"``."""
    monkeypatch.setattr(sys, "path", sys.path[:])

    async def run(function, inputs, by="k", broadcast=(), partitions=3, **options):
        sources = {name: (str(it),) for name, it in inputs.items()}
        named = with_keys(make_named_inputs(sources, InputOptions()), by, broadcast)
        if "writing" not in options or not options["writing"].append:
            shutil.rmtree(tmp_path / "out", ignore_errors=True)
        size = WorkerSize(1, 1, 64 * MIB)
        spec = JobSpec.of_named(named, partitions, size, out=tmp_path / "out", **options)
        packed, reports, seen = PackedFunction.of(function, inputs), [], []
        program = FunctionProgram.of(spec, packed, writes_files=True, is_remote=False)
        host = ThreadHost(1, on_report=lambda _, message: reports.append(message))
        summary = await run_on_threads(program, seen.append, host)
        plan = next(it.output.value for it in reports if isinstance(it, Finished))
        return SimpleNamespace(
            summary=summary, plan=plan, warnings=list(seen[-1].losses), last=seen[-1]
        )

    return run


@pytest.fixture
def on_threads(monkeypatch):
    """Makes the workers of the public functions threads of this process."""
    monkeypatch.setattr(sys, "path", sys.path[:])
    for module in ("single_call", "workers"):
        host = f"laminar.context.{module}.LocalHost"
        monkeypatch.setattr(host, lambda count, _: ThreadHost(count))
