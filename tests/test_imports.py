"""The import graph has no cycle, and no process pays for a library that it does not use."""

import subprocess
import sys
from graphlib import TopologicalSorter

import grimp
import pytest

PARTITION_A_BATCH = """
import sys
import pyarrow as pa
from laminar import HashPartitioner

keys = pa.Array.from_buffers(pa.int64(), 8, [None, pa.py_buffer(bytes(64))])
nulls = pa.nulls(8, pa.string_view())
batch = pa.RecordBatch.from_arrays([keys, nulls], names=["key", "text"])
parts = HashPartitioner(["key"], ["a", "b"], vnodes=16).split(batch)
print(sum(part.num_rows for _, part in parts), "pandas" in sys.modules, "polars" in sys.modules)
"""


def test_modules_have_no_import_cycle() -> None:
    """Imports inside functions and for type checking count, too."""
    graph = grimp.build_graph("laminar", cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    assert len(list(TopologicalSorter(imports).static_order())) > 600


def test_partitioning_integers_imports_neither_pandas_nor_polars() -> None:
    run = subprocess.run(
        [sys.executable, "-c", PARTITION_A_BATCH], capture_output=True, text=True, check=True
    )
    assert run.stdout.split() == ["8", "False", "False"]


HEAVY = ("aiohttp", "httpx2", "pandas", "polars", "rich", "trio")

IMPORT_A_WORKER = f"""
import sys
import laminar.flow.runtime.worker
import laminar.repartition.worker.process
print([name for name in {HEAVY} if name in sys.modules])
"""


@pytest.mark.slow
def test_workers_import_no_more_than_they_need() -> None:
    run = subprocess.run(
        [sys.executable, "-c", IMPORT_A_WORKER], capture_output=True, text=True, check=True
    )
    assert run.stdout.strip() == "[]"


@pytest.mark.slow
def test_a_sql_worker_imports_no_planner() -> None:
    """A single call starts its own workers, so it pays for their imports."""
    code = (
        "import sys, laminar.batch.worker.process, laminar.query.worker.tasks; print(*sys.modules)"
    )
    run = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    modules = set(run.stdout.split())
    assert "laminar.query.worker.feeds" in modules
    assert not modules & {"laminar.query.compiling", "laminar.batch.planner.planning"}
