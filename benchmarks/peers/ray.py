"""Ray Data: hash shuffle on two CPUs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import ray
import ray.data
from ray.data.context import DataContext, ShuffleStrategy

from benchmarks.child import Link
from benchmarks.namespace import is_isolated

OBJECT_STORE_BYTES = 6 << 30


@contextmanager
def _cluster(workers: int) -> Iterator[DataContext]:
    if not is_isolated():  # Ray queries cloud metadata addresses even without usage statistics
        raise RuntimeError("Ray runs only under `python -m benchmarks.namespace`")
    ray.init(
        num_cpus=workers,
        include_dashboard=False,
        object_store_memory=OBJECT_STORE_BYTES,
        log_to_driver=False,
        _node_ip_address="127.0.0.1",
    )
    try:
        context = DataContext.get_current()
        context.shuffle_strategy = ShuffleStrategy.HASH_SHUFFLE
        context.enable_progress_bars = False
        yield context
    finally:
        ray.shutdown()


def repartition(
    link: Link, *, source: str, by: str, partitions: int, workers: int, scratch: str
) -> None:
    """Load and materialise; then, every time when told, shuffle and count what arrived."""
    with _cluster(workers):
        loaded = ray.data.read_parquet(source, override_num_blocks=partitions).materialize()
        link.report(ready=True)
        while link.heard() is not None:
            started = time.monotonic()
            shuffled = loaded.repartition(partitions, keys=[by]).materialize()
            seconds = time.monotonic() - started
            link.report(seconds=seconds, rows=shuffled.count())
            del shuffled


def parquet(
    link: Link,
    *,
    source: str,
    by: str,
    partitions: int,
    workers: int,
    output: str,
    scratch: str,
    by_disk: bool = False,
) -> None:
    """Read, shuffle and write once."""
    with _cluster(workers) as context:
        context.use_disk_based_hash_shuffle = by_disk
        started = time.monotonic()
        ray.data.read_parquet(source).repartition(partitions, keys=[by]).write_parquet(output)
        link.report(seconds=time.monotonic() - started)


def parquet_by_disk(link: Link, **parameters: Any) -> None:
    """The same with what is shuffled on the disk, not in memory."""
    parquet(link, **parameters, by_disk=True)
