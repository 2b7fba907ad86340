"""Ray Data: hash shuffle on two CPUs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow.parquet as pq
import ray
import ray.data
from ray.data.context import DataContext

from benchmarks.child import Link
from benchmarks.errors import PeerMissing
from benchmarks.namespace import is_isolated

OBJECT_STORE_BYTES = 6 << 30


@contextmanager
def _cluster(workers: int, **options: Any) -> Iterator[DataContext]:
    if not is_isolated():  # Ray queries cloud metadata addresses even without usage statistics
        raise PeerMissing("Ray runs only in a network namespace (`unshare --net`)")
    ray.init(
        num_cpus=workers,
        include_dashboard=False,
        object_store_memory=OBJECT_STORE_BYTES,
        log_to_driver=False,
        _node_ip_address="127.0.0.1",
        **options,
    )
    try:
        context = DataContext.get_current()
        context.shuffle_compression = "none"  # on one machine it only costs CPU
        context.enable_progress_bars = False
        yield context
    finally:
        ray.shutdown()


def repartition(
    link: Link, *, source: str, by: str, partitions: int, workers: int, scratch: str
) -> None:
    """Load and materialise; then shuffle into the object store on each request."""
    with _cluster(workers):
        loaded = ray.data.read_parquet(source, override_num_blocks=partitions).materialize()
        link.report(ready=True)
        while request := link.receive():
            started = time.monotonic()
            shuffled = loaded.repartition(partitions, keys=[by]).materialize()
            seconds = time.monotonic() - started
            if request["output"]:
                _write_blocks(shuffled, request["output"])
            link.report(seconds=seconds, rows=shuffled.count())
            del shuffled


def _write_blocks(shuffled: Any, output: str) -> None:
    for number, block in enumerate(shuffled.to_arrow_refs()):
        pq.write_table(ray.get(block), f"{output}/part-{number}.parquet")
