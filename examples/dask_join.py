"""The join of ``tpch_join.py`` as plain Dask tasks: Dask passes handles, Laminar moves rows.

From the root of the repository::

    tpchgen-cli parquet --scale-factor 1 --tables orders,lineitem --output-dir tpch
    python -m examples.dask_join tpch/orders.parquet tpch/lineitem.parquet
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from distributed import Client

import laminar
from examples.tpch_join import node_config, run_job


def run(client: Client, tasks: Sequence[Callable[[], Any]]) -> list[Any]:
    """Return the result or the ``OutputLostError`` of each task."""
    # Not pure: Dask would answer a repeated write with the handle of the lost output.
    futures = [client.submit(task, pure=False) for task in tasks]
    results = []
    for future in futures:
        try:
            results.append(future.result())
        except laminar.OutputLostError as error:
            results.append(error)
        future.release()  # or Dask would recompute it when its worker dies
    return results


def start_cluster() -> Client:
    """Two worker processes. Adaptive scaling would retire idle ones that still hold outputs."""
    return Client(n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None)


def main(orders: Path, lineitem: Path) -> None:
    """Run the join on a local cluster, and print its result."""
    with start_cluster() as client, laminar.connect(node_config("driver")) as driver:
        print(run_job(driver, partial(run, client), orders, lineitem))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
