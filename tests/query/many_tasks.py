"""A join whose tasks are scaled down, so that little data has the shape of a large job."""

import os
import signal
from contextlib import contextmanager
from unittest.mock import patch

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from laminar.batch.driver.dispatcher import Dispatcher
from laminar.batch.scheduling import task_sizes
from laminar.query.memory import Memory
from laminar.query.tasks import groups

QUERY = "select count(*) n, sum(price * weight) total from orders join items on id = order_id"
ROW_GROUPS = 64
ITEMS_PER_ORDER = 8


def write_inputs(folder, tasks, task_rows):
    """Items with a row group for each of ``tasks``, and their orders."""
    rng, rows = np.random.default_rng(0), tasks * task_rows
    ids = rng.permutation(rows // ITEMS_PER_ORDER)
    tables = {
        "orders": {"id": ids, "weight": ids % 1000},
        "items": {"order_id": rng.integers(len(ids), size=rows), "price": np.arange(rows) % 997},
    }
    for name, columns in tables.items():
        (folder / name).mkdir()
        for number, part in enumerate(pa.table(columns).to_batches(ROW_GROUPS * task_rows)):
            path = folder / name / f"{number}.parquet"
            pq.write_table(pa.table(part), path, row_group_size=task_rows)
    return {name: str(folder / name) for name in tables}


def expected_rows(inputs):
    with duckdb.connect() as connection:
        for name, folder in inputs.items():
            connection.read_parquet(f"{folder}/*.parquet").create_view(name)
        return connection.sql(QUERY).fetchall()


@contextmanager
def scaled_down():
    """On the driver: a task for each row group and for each partition, and no broadcast."""
    with (
        patch.object(task_sizes, "SCAN_TASK_BYTES", 1),
        patch.object(groups, "FETCH_BYTES", 0),
        patch.object(groups, "REQUEST_BYTES", 0),
        patch.object(groups, "CACHED_TASK_BYTES", 1),
        patch.object(Memory, "broadcast_bytes", 0),
    ):
        yield


@contextmanager
def killing_a_merge(stage, position):
    """Kill the worker that gets the merging task of ``stage`` at that position in time."""
    start, merges = Dispatcher._run, []

    def start_and_kill(dispatcher, member, order, job):
        start(dispatcher, member, order, job)
        if order.task.stage == stage and job.stages[stage].spec.replaces_inputs:
            merges.append(order.task)
            if len(merges) == position:
                os.kill(member.worker.process.pid, signal.SIGKILL)

    with patch.object(Dispatcher, "_run", start_and_kill):
        yield merges


def run_join(inputs, out, partitions, workers):
    """The summary and the rows of the query, on real workers."""
    with scaled_down():
        summary = laminar.sql(
            QUERY, inputs, out=out, partitions=partitions, workers=workers, threads=1
        )
    return summary, [tuple(row.values()) for row in pq.read_table(out).to_pylist()]
