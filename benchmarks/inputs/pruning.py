"""A query for one day of a partitioned folder on S3: requests."""

from __future__ import annotations

import io
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.minio import minio
from benchmarks.process import ChildError, laminar_command, measured, run_command
from benchmarks.settings import Settings
from tests.storage.relay import Relay

OURS, POLARS = "laminar sql", "polars"
ROWS, DAY = 100_000, 7
LISTING = "of them listing"
SOURCE = "s3://lake/t"
TIMEOUT_SECONDS = 120.0

METHOD = f"""\
Each day is a folder with one Parquet file of {ROWS:,} rows. A relay in front of MinIO counts the
requests of all processes for `select sum(v) from t where day = {DAY}`, whose result is checked."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Few and many days."""
    for days in (10,) if settings.quick else (100, 1000):
        yield Contest(
            title=f"One day of {days:,} on S3",
            unit="requests",
            higher_is_better=False,
            groups=[
                [
                    Contestant(it, partial(_start, it, days, settings), ours=it == OURS)
                    for it in (OURS, POLARS)
                ]
            ],
            ceilings={None: 30},
            warm_ups=0,
        )


@contextmanager
def _start(name: str, days: int, settings: Settings) -> Iterator[Trial]:
    def trial() -> Sample:
        relay.requests.clear()
        os.environ["AWS_ENDPOINT_URL"] = relay.url
        total = _ours() if name == OURS else _polars(settings)
        if total != sum(range(ROWS)) + DAY * ROWS:
            raise ChildError(f"the sum is {total}")
        return Sample(len(relay.requests), {LISTING: sum(it.is_listing for it in relay.requests)})

    with minio(settings.scratch / "s3" / name) as (address, lake), Relay(address) as relay:
        for day in range(days):
            pq.write_table(pa.table({"v": np.arange(day, day + ROWS)}), data := io.BytesIO())
            with lake.open_output_stream(f"lake/t/day={day}/0.parquet") as file:
                file.write(data.getvalue())
        yield trial


def _ours() -> int:
    command = [*laminar_command(), "sql", f"select sum(v) as total from t where day = {DAY}"]
    command += [f"--input=t={SOURCE}", "--workers=2", "--quiet", "--json"]
    return json.loads(run_command(command, timeout_seconds=TIMEOUT_SECONDS).stdout)["total"]


def _polars(settings: Settings) -> int:
    report = measured("polars:one_day", settings.logs, TIMEOUT_SECONDS, source=SOURCE, day=DAY)
    return report["total"]
