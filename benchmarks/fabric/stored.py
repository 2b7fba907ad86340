"""Shuffle output in a bucket: its CPU time, its requests, and the cost of latency and losses."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import duckdb
from pyarrow.fs import FileSelector

from benchmarks import data
from benchmarks.batch.sql import check_results, tpch_inputs
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError
from benchmarks.large.share import TASK_BYTES
from benchmarks.minio import minio
from benchmarks.parquet import scaled
from benchmarks.process import Child, measured
from benchmarks.settings import Settings
from tests.storage.relay import Relay

OURS, STORE = "Laminar", "s3://lake/shuffle"
LOOPS = {"plain loop, zstd": "zstd", "plain loop, LZ4": "lz4"}
QUERIES = (5, 9, 18)
DELAY_S, TIMEOUT_SECONDS = 0.03, 1800
SHARE_GIB = 8
MIB, GIB = 1 << 20, 1 << 30

METHOD = f"""\
MinIO runs on the same two cores, and its CPU time is not counted.

- **Write and read.** One process writes lineitem in tasks of {TASK_BYTES >> 20} MiB, and reads one
  partition per call. The plain loop hashes and sorts with numpy, puts one object of compressed
  Arrow streams per task with `obstore`, and gets its ranges. It has no checksums and no retries.
  The rows are checked by a hash of all values, and by the number of keys.
- **Queries.** A context with two workers of 1 GiB runs TPC-H q5, q9 and q18, which are checked
  against DuckDB. Each query runs twice, and the second run counts. For latency, both sides pass
  through a relay. For losses, both workers are killed after 70 % of the first run's time.
- **Requests.** These figures are **one node's share** of a job, {SHARE_GIB} GiB. Outputs and
  partitions have {TASK_BYTES >> 20} MiB each. The node retains its outputs, and merges them into
  the store. A sample of the partitions is read, one per call."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without warm-ups, because a trial has its own processes."""
    contest = partial(Contest, higher_is_better=False, warm_ups=0)
    for factor, partitions in ((1, 64), (1, 512), (10, 64)):
        scale = scaled(settings, factor)
        trial = partial(_write_and_read, settings, scale, partitions)
        yield contest(
            f"Write and read lineitem SF {scale:g} in {partitions} partitions",
            "CPU seconds",
            groups=[
                [
                    Contestant.from_trial(name, partial(trial, codec), ours=name == OURS)
                    for name, codec in {OURS: "", **LOOPS}.items()
                ]
            ],
            targets={(OURS, loop): 1 / 1.3 for loop in LOOPS if factor == 1},
            repeats=None if factor == 1 else 1,
        )

    comparisons: list[tuple[str, float, dict[str, dict[str, Any]]]] = [
        ("cpu_s", 1.4, {"stored output": {}, "retained output": {"store": None}}),
        ("seconds", 1.25, {"30 ms per request": {"delay_s": DELAY_S}, "no delay": {"delay_s": 0}}),
        ("cpu_s", 1.2, {"all workers killed": {"kills": True}, "no loss": {}}),
    ]
    for measure, cost_max, sides in comparisons:
        ours, reference = sides
        trial = partial(_queries, settings, measure)
        group = [
            Contestant.from_trial(name, partial(trial, **options), ours=name == ours)
            for name, options in sides.items()
        ]
        yield contest(
            f"Three queries at SF {scaled(settings, 10):g}: {ours}",
            "seconds" if measure == "seconds" else "CPU seconds",
            groups=[group],
            targets={(ours, reference): 1 / cost_max},
        )

    shares = [
        Contestant.from_trial(
            f"{tib} TiB on {(tib << 10) // SHARE_GIB:,} nodes",
            partial(_share, settings, tib),
            ours=True,
        )
        for tib in (1, 10)
    ]
    yield contest("One node's share", "requests per GiB", groups=[shares], repeats=1)


@contextmanager
def _bucket(settings: Settings, delay_s: float | None = None) -> Iterator[Any]:
    """Start an empty MinIO for the children of this block, and yield a client."""
    root = settings.scratch / "stored"
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        address, lake = stack.enter_context(minio(root))
        url = f"http://{address}"
        if delay_s is not None:
            url = stack.enter_context(Relay(address, delay_s)).url
        stack.enter_context(patch.dict(os.environ, AWS_ENDPOINT_URL=url, AWS_ALLOW_HTTP="true"))
        yield lake


def _write_and_read(settings: Settings, scale: float, partitions: int, codec: str) -> Sample:
    source = str(data.lineitem(settings.cache, scale))
    options = {"codec": codec, "source": source, "store": STORE, "partitions": partitions}
    options["task_bytes"] = TASK_BYTES
    with _bucket(settings) as lake:
        report = measured(
            "stored_shuffles:write_and_read", settings.logs, TIMEOUT_SECONDS, **options
        )
        objects = lake.get_file_info(FileSelector("lake", recursive=True))
    [(keys,)] = (
        duckdb.read_parquet(f"{source}/*.parquet")
        .aggregate("count(distinct l_orderkey)")
        .fetchall()
    )
    if not report["is_complete"] or report["keys"] != keys:
        raise ChildError("the rows that were read differ, or a key is in two partitions")
    notes = {
        "of them writing": report["write_cpu_s"],
        "stored MiB": sum(entry.size or 0 for entry in objects) / MIB,
        "peak MiB": report["peak_bytes"] / MIB,
    }
    return Sample(report["cpu_s"], notes)


def _queries(
    settings: Settings,
    measure: str,
    *,
    store: str | None = STORE,
    delay_s: float | None = None,
    kills: bool = False,
) -> Sample:
    scale = scaled(settings, 10)
    tables, all_texts = tpch_inputs(scale, settings)
    texts = {number: all_texts[number] for number in QUERIES}
    totals: Counter[str] = Counter()
    with _bucket(settings, delay_s), TemporaryDirectory(dir=settings.scratch) as scratch:
        options = {"tables": tables, "texts": texts, "store": store, "scratch": scratch}
        child = Child("stored_shuffles:queries", settings.logs, kills=kills, **options)
        try:
            for _ in texts:
                totals.update(child.expect(TIMEOUT_SECONDS))
        finally:
            child.stop()
        check_results(texts, tables, scale, settings, scratch)
    notes = {"requests": totals["requests"], "shuffled MiB": totals["shuffled_bytes"] / MIB}
    return Sample(totals[measure], notes)


def _share(settings: Settings, tib: int) -> Sample:
    task_bytes = TASK_BYTES // 128 if settings.quick else TASK_BYTES
    with _bucket(settings):
        report = measured(
            "stored_shuffles:node_share",
            settings.logs,
            TIMEOUT_SECONDS,
            source=str(data.lineitem(settings.cache, scaled(settings, 1))),
            task_bytes=task_bytes,
            outputs=SHARE_GIB * GIB // TASK_BYTES,
            partitions=(tib << 40) // TASK_BYTES,
            store=STORE,
            scratch=str(settings.scratch),
        )
    notes = {"write requests per GiB": report["writes"], "CPU seconds per GiB": report["cpu_s"]}
    return Sample(report["writes"] + report["reads"], notes)
