"""A scheduled run that finds ten new files beside many that it has read: whole processes."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.process import ChildError, PeerMissing, laminar_command, run_command
from benchmarks.settings import Settings

OURS, SPARK = "Laminar", "Spark availableNow"
NEW_FILES, FILE_ROWS = 10, 1000
TIMEOUT_SECONDS = 3600.0
NOTHING_NEW, FIRST_RUN = "seconds with nothing new", "seconds of the first run"

METHOD = f"""\
Each engine copies a local folder of Parquet files, of {FILE_ROWS:,} rows each, to its own
exactly-once file sink, on two cores. A first run reads the old files. Before each timed run
{NEW_FILES} files are added, and afterwards the ids of the whole output are checked. Spark is given
the schema, has no UI, and runs with the JVM options for a fast start."""

JOB = """\
from laminar import flow
job = flow.read(flow.folder({source!r})).write(flow.parquet({output!r}))
"""

SPARK_JOB = """\
from pyspark.sql import SparkSession
settings = {{
    "spark.master": "local[2]",
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.driver.memory": "4g",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    # Otherwise each new file costs a task that only lists it.
    "spark.sql.sources.parallelPartitionDiscovery.threshold": "1000000",
}}
spark = SparkSession.builder.config(map=settings).getOrCreate()
rows = spark.readStream.schema("id long, amount double").parquet({source!r})
writer = rows.writeStream.option("checkpointLocation", {state!r}).trigger(availableNow=True)
writer.start({output!r}, format="parquet").awaitTermination()
"""


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest, and the same with ten times as many old files."""
    for old_files in (100,) if settings.quick else (10_000, 100_000):
        group = [
            Contestant(name, partial(_start, name, old_files, settings), ours=name == OURS)
            for name in (OURS, SPARK)
        ]
        yield Contest(
            title=f"{NEW_FILES} new files beside {old_files:,} old ones",
            unit="seconds",
            higher_is_better=False,
            groups=[group],
            targets={(OURS, SPARK): 3.0},
            warm_ups=0,
        )


@contextmanager
def _start(name: str, old_files: int, settings: Settings) -> Iterator[Trial]:
    def run_after_adding(files: int) -> float:
        for number in islice(numbers, files):
            ids = np.arange(number * FILE_ROWS, (number + 1) * FILE_ROWS)
            pq.write_table(
                pa.table({"id": ids, "amount": ids % 97 / 4}), root / f"in/{number}.parquet"
            )
        return run_command(command, timeout_seconds=TIMEOUT_SECONDS).seconds

    def trial() -> Sample:
        seconds, empty_seconds = run_after_adding(NEW_FILES), run_after_adding(0)
        _check(name, root)
        return Sample(seconds, {NOTHING_NEW: empty_seconds, FIRST_RUN: first_seconds})

    root, numbers = settings.scratch / "scheduled" / name.split(maxsplit=1)[0], count()
    shutil.rmtree(root, ignore_errors=True)
    (root / "in").mkdir(parents=True)
    try:
        command = _command(name, root)
        first_seconds = run_after_adding(old_files)
        yield trial
    finally:
        shutil.rmtree(root)


def _command(name: str, root: Path) -> list[str]:
    script, state = root / "job.py", str(root / "state")
    template = JOB if name == OURS else SPARK_JOB
    script.write_text(
        template.format(source=str(root / "in"), output=str(root / "out"), state=state)
    )
    if name == OURS:
        return [*laminar_command(), "run", str(script), "--available-now", "--store", state]
    if find_spec("pyspark") is None or shutil.which("java") is None:
        raise PeerMissing("Spark needs pyspark, and java on the PATH")
    return [sys.executable, str(script)]


def _check(name: str, root: Path) -> None:
    rows = FILE_ROWS * sum(1 for _ in (root / "in").iterdir())
    files = [str(file) for file in (root / "out").glob("[!._]*.parquet")]
    checksum = "count(*), sum(hash(id))"
    with duckdb.connect(config={"threads": 2}) as database:
        found = database.read_parquet(files).aggregate(checksum).fetchall()
        expected = database.sql(f"select {checksum} from range({rows}) t(id)").fetchall()
    if found != expected:
        raise ChildError(f"{name} wrote rows with count and checksum {found}, expected {expected}")
