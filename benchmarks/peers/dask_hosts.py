"""Dask on several hosts: the processes of a cluster, and a P2P shuffle on it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import dask
from distributed import Client, Scheduler, Worker

from benchmarks.child import Link

NO_DASHBOARD = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
CODEC_MODULES = {"zstd": "zstandard"}
INPUT_PARTITIONS = 18
"""Six per worker, so that sending overlaps with reading."""


def scheduler(link: Link, *, host: str, scheduler: str, **common: Any) -> None:
    """Run the scheduler until the parent stops it."""
    port = int(scheduler.rpartition(":")[2])
    _serve(link, partial(Scheduler, host=host, port=port, **NO_DASHBOARD), **common)


def worker(link: Link, *, host: str, scheduler: str, **common: Any) -> None:
    """Run a worker with one thread until the parent stops it."""
    options = {"host": host, "nthreads": 1, "memory_limit": "6GiB", **NO_DASHBOARD}
    _serve(link, partial(Worker, scheduler, **options), **common)


def _serve(
    link: Link,
    make: Callable[[], Any],
    scratch: str,
    dataframes: bool = False,
    compression: str | None = None,
) -> None:
    async def serve() -> None:
        async with make():
            link.report(ready=True)
            await asyncio.to_thread(link.receive)

    dask.config.set({"temporary-directory": scratch})
    if dataframes:
        import_module("dask.dataframe")
    if compression:
        import_module(CODEC_MODULES[compression])  # without it, the peer is skipped
        dask.config.set({"distributed.comm.compression": compression})
    asyncio.run(serve())


def shuffle(
    link: Link, *, scheduler: str, source: str, by: str, partitions: int, output: str
) -> None:
    """Read, shuffle and write once."""
    import dask.dataframe as dd
    import pyarrow.parquet as pq

    with Client(scheduler):
        pieces = []
        for path in sorted(Path(source).glob("*.parquet")):
            groups = range(pq.read_metadata(path).num_row_groups)
            step = -(-len(groups) // INPUT_PARTITIONS)
            pieces += [(str(path), list(groups[at : at + step])) for at in groups[::step]]
        meta = _read((pieces[0][0], []))
        rows = dd.from_map(_read, pieces, meta=meta, enforce_metadata=False)
        rows = rows.shuffle(by, npartitions=partitions, ignore_index=True, shuffle_method="p2p")
        rows.to_parquet(output, compression="snappy", write_index=False)
        os.sync()  # Laminar's time includes this
        link.report(done=True)


def _read(piece: tuple[str, list[int]]) -> Any:
    """Row groups as Arrow-backed columns; pandas does not support string views."""
    import pandas as pd
    import pyarrow as pa
    import pyarrow.parquet as pq

    rows = pq.ParquetFile(piece[0]).read_row_groups(piece[1])
    fields = [
        it.with_type(pa.string()) if it.type == pa.string_view() else it for it in rows.schema
    ]
    return rows.cast(pa.schema(fields)).to_pandas(types_mapper=pd.ArrowDtype)
