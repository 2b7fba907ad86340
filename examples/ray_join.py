"""The join of ``tpch_join.py`` as plain Ray tasks: Ray passes handles, Laminar moves rows.

From the root of the repository::

    tpchgen-cli parquet --scale-factor 1 --tables orders,lineitem --output-dir tpch
    python -m examples.ray_join tpch/orders.parquet tpch/lineitem.parquet
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import ray

import laminar
from examples.tpch_join import node_config, run_job

KEEP_IDLE_WORKERS = {"kill_idle_workers_interval_ms": 0}
"""By default, Ray may stop idle workers that still hold outputs."""

call = ray.remote(lambda task: task())


def run(tasks: Sequence[Callable[[], Any]]) -> list[Any]:
    """Return the result or the ``OutputLostError`` of each task."""
    references = [call.remote(task) for task in tasks]
    results = []
    for reference in references:
        try:
            results.append(ray.get(reference))
        except ray.exceptions.RayTaskError as error:  # Ray wraps the errors of tasks
            if not isinstance(error.cause, laminar.OutputLostError):
                raise
            results.append(error.cause)
    return results


def start_cluster() -> AbstractContextManager[object]:
    """Two worker processes."""
    cluster: AbstractContextManager[object] = ray.init(
        "local",
        num_cpus=2,
        include_dashboard=False,
        _system_config=KEEP_IDLE_WORKERS,
    )
    return cluster


def main(orders: Path, lineitem: Path) -> None:
    """Run the join on a local cluster, and print its result."""
    with start_cluster(), laminar.connect(node_config("driver")) as driver:
        print(run_job(driver, run, orders, lineitem))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
