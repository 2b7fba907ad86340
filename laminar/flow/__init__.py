"""Exactly-once streaming jobs: sources, functions over batches, keyed state and sinks.

::

    from laminar import flow

    job = (
        flow.read(flow.files("clicks/*.parquet"))
        .key_by("user")
        .aggregate(clicks="count", spent=("price", "sum"))
        .write(flow.parquet("out/"))
    )
    flow.run(job, workers=4, store="state/")

See ``docs/guides/streaming.md``.
"""

from laminar.flow.connectors.file_sources import files, folder
from laminar.flow.connectors.parquet_sink import parquet
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.flow.connectors.sources import Source, batches
from laminar.flow.connectors.table_sink import iceberg
from laminar.flow.control.job_submission import run
from laminar.flow.control.supervisor import Progress
from laminar.flow.staging.databases.sink import database
from laminar.flow.staging.delta_sink import delta
from laminar.flow.staging.function_sink import for_each_batch
from laminar.flow.stream import Job, KeyedStream, Stream, combine, read
from laminar.flow.testing import JobTester
from laminar.state.keyed_state import KeyedState

__all__ = [
    "Job",
    "JobTester",
    "KeyedState",
    "KeyedStream",
    "Progress",
    "Sink",
    "Source",
    "Stream",
    "Transaction",
    "batches",
    "combine",
    "database",
    "delta",
    "files",
    "folder",
    "for_each_batch",
    "iceberg",
    "parquet",
    "read",
    "run",
]
