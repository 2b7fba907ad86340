"""The holder and the reader of a shuffle between two processes. Each times its own work."""

from __future__ import annotations

import pickle
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice, repeat
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from benchmarks.child import Link
from benchmarks.data import without_views
from benchmarks.peers.fetch_systems import KEY, SYSTEMS, Read

DIMENSIONS = 768
MEMORY_LIMIT_BYTES = 4 << 30
"""For each copy of the table."""


def _table(shape: str, rows: int, lineitem: str) -> pa.Table:
    rng = np.random.default_rng(1)
    if shape == "integers":
        return pa.table({name: rng.integers(1 << 36, size=rows) for name in (KEY, *"bcdefgh")})
    if shape == "vectors":
        values = rng.random(rows * DIMENSIONS, np.float32)
        vectors = pa.FixedSizeListArray.from_arrays(values, DIMENSIONS)
        return pa.table({KEY: np.arange(rows), "vector": vectors})
    table = ds.dataset(lineitem).head(rows).rename_columns({"l_orderkey": KEY})
    return table.cast(without_views(table.schema)).combine_chunks()


def _totals(rows: pa.Table) -> tuple[int, int]:
    return len(rows), pc.sum(rows[KEY], min_count=0).as_py()


def hold(
    link: Link,
    *,
    system: str,
    proxy: str | None,
    outputs: int,
    partitions: int,
    copies: int,
    **rows: Any,
) -> None:
    """Answer requests to write, for the CPU time since then, and to check a partition's file."""
    table = pa.concat_tables([_table(**rows)] * copies)
    output_rows = -(-len(table) // outputs)
    tables = [table.slice(start, output_rows) for start in range(0, len(table), output_rows)]
    with ExitStack() as stack:
        holder = SYSTEMS[system].holder(stack, proxy, copies * MEMORY_LIMIT_BYTES)
        link.report(address=holder.address, gib=table.nbytes / 2**30, totals=_totals(table))
        started = time.process_time()
        while request := link.receive():
            if request["step"] == "write":
                started = time.process_time()
                handles = holder.write(tables, partitions)
                cpu_s = time.process_time() - started
                link.report(cpu_s=cpu_s, handles=pickle.dumps(handles).hex())
                started = time.process_time()
            elif request["step"] == "served":
                link.report(cpu_s=time.process_time() - started)
            else:
                link.report(is_exact=has_all_rows_of_its_keys(_load(request["path"]), table))


def has_all_rows_of_its_keys(partition: pa.Table, table: pa.Table) -> bool:
    """Whether ``partition`` has exactly the rows of ``table`` with its keys, in their order."""
    return partition.equals(table.filter(pc.is_in(table[KEY], pc.unique(partition[KEY]))))


def read(
    link: Link, *, system: str, address: str, is_proxy: bool, partitions: int, threads: int
) -> None:
    """Answer requests to read all partitions, and to save one of them in a file."""
    order = np.random.default_rng(1).permutation(partitions).tolist()
    shares = [order[first::threads] for first in range(threads)]
    with ExitStack() as stack:
        reads = list(islice(SYSTEMS[system].reads(stack, address, is_proxy), threads))
        run = map if threads == 1 else stack.enter_context(ThreadPoolExecutor(threads)).map
        link.report(ready=True)
        while request := link.receive():
            handles = pickle.loads(bytes.fromhex(request["handles"]))
            if request["step"] == "read":
                started, started_cpu = time.perf_counter(), time.process_time()
                totals = list(run(_read_share, reads, repeat(handles), shares))
                cpu_s, seconds = time.process_time() - started_cpu, time.perf_counter() - started
                link.report(cpu_s=cpu_s, seconds=seconds, totals=np.sum(totals, axis=0).tolist())
            else:
                _save(reads[0](handles, order[0]), request["path"])
                link.report(saved=True)


def _read_share(read: Read, handles: Any, partitions: Sequence[int]) -> list[int]:
    totals = [_totals(read(handles, partition)) for partition in partitions]
    return [sum(column) for column in zip(*totals, strict=True)]


def _save(rows: pa.Table, path: str) -> None:
    with pa.ipc.new_stream(path, rows.schema) as writer:
        writer.write_table(rows)


def _load(path: str) -> pa.Table:
    with pa.OSFile(path) as file:
        return pa.ipc.open_stream(file).read_all()
