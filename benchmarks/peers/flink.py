"""The Nexmark queries in Flink SQL. Runs in PyFlink's interpreter, which has an older pyarrow."""

from __future__ import annotations

import os
import time
from typing import Any

from pyflink.table import EnvironmentSettings, TableEnvironment

from benchmarks.child import Link

SETTINGS = {
    "execution.checkpointing.interval": "1 s",
    "execution.checkpointing.mode": "EXACTLY_ONCE",
    "execution.checkpointing.storage": "filesystem",
    "pipeline.object-reuse": "true",
    "rest.bind-address": "localhost",
    "restart-strategy.type": "none",
    "state.backend.type": "hashmap",
    "table.exec.mini-batch.enabled": "true",
    "table.exec.mini-batch.allow-latency": "1 s",
    "table.exec.mini-batch.size": "50000",
    "table.optimizer.agg-phase-strategy": "TWO_PHASE",
    "taskmanager.memory.managed.size": "512m",
}
PARQUET = (
    "'connector' = 'filesystem', 'format' = 'parquet', 'parquet.compression' = 'SNAPPY', "
    "'parquet.enable.dictionary' = 'false', 'parquet.utc-timezone' = 'true', "
    "'parquet.write.int64.timestamp' = 'true', 'parquet.timestamp.time.unit' = 'millis'"
)
WATERMARK = ", WATERMARK FOR date_time AS date_time - INTERVAL '0.001' SECOND"
TOTALS = "SELECT auction, SUM(price) AS total FROM bid GROUP BY auction"

TABLES = {
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, date_time TIMESTAMP(3)",
    "auction": "id BIGINT, seller BIGINT, category BIGINT, date_time TIMESTAMP(3)",
    "person": "id BIGINT, name STRING, city STRING, state STRING, date_time TIMESTAMP(3)",
}

QUERIES = {
    # A file sink takes no updates, so they are appended as rows.
    "sum": """
        SELECT auction, total FROM TO_CHANGELOG(input => TABLE totals)
        WHERE op <> 'UPDATE_BEFORE'""",
    "q1": "SELECT auction, bidder, 0.908e0 * price AS price, date_time FROM bid",
    "q2": "SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0",
    "q3": """
        SELECT P.name, P.city, P.state, A.id FROM auction A JOIN person P ON A.seller = P.id
        WHERE A.category = 10 AND P.state IN ('or', 'id', 'ca')""",
    "q5": """
        SELECT C.auction, C.s, C.bids FROM (
            SELECT auction, COUNT(*) AS bids, window_start AS s, window_end AS e FROM TABLE(
                HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
            GROUP BY auction, window_start, window_end) C
        JOIN (
            SELECT MAX(bids) AS most, s, e FROM (
                SELECT COUNT(*) AS bids, window_start AS s, window_end AS e FROM TABLE(HOP(
                    TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
                GROUP BY auction, window_start, window_end)
            GROUP BY s, e) M
        ON C.s = M.s AND C.e = M.e AND C.bids >= M.most""",
    "q8": """
        SELECT P.id, P.name, P.s FROM (
            SELECT id, name, window_start AS s, window_end AS e FROM TABLE(
                TUMBLE(TABLE person, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
            GROUP BY id, name, window_start, window_end) P
        JOIN (
            SELECT seller, window_start AS s, window_end AS e FROM TABLE(
                TUMBLE(TABLE auction, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
            GROUP BY seller, window_start, window_end) A
        ON P.id = A.seller AND P.s = A.s AND P.e = A.e""",
}


def nexmark(link: Link, *, workers: int) -> None:
    """Run one query per request, all in one JVM."""
    os.environ["JVM_ARGS"] = "-XX:+UseParallelGC -Xms4g -Xmx4g"
    link.report(ready=True)
    while request := link.receive():
        link.report(**_run(workers, **request))


def _run(workers: int, query: str, source: str, scratch: str, **_: Any) -> dict[str, float]:
    """The clock starts when the query is planned and the cluster has initialised the job."""
    called = time.monotonic()
    tables = TableEnvironment.create(EnvironmentSettings.in_streaming_mode())
    for name, value in {
        **SETTINGS,
        "parallelism.default": str(workers),
        "execution.checkpointing.dir": f"file://{scratch}/state",
    }.items():
        tables.get_config().set(name, value)
    watermark = WATERMARK if query in ("q5", "q8") else ""
    for name, columns in TABLES.items():
        # A watermark would keep the planner from pruning columns, so only those used are declared.
        used = [it for it in columns.split(", ") if it.split()[0] in QUERIES[query]]
        declared = ", ".join(used) if watermark else columns
        path = f"'path' = 'file://{source}/{name}'"
        tables.execute_sql(f"CREATE TABLE {name} ({declared}{watermark}) WITH ({PARQUET}, {path})")
    if query == "sum":
        tables.execute_sql(f"CREATE VIEW totals AS {TOTALS}")
    path = f"'path' = 'file://{scratch}/out'"
    job = tables.execute_sql(f"CREATE TABLE sink WITH ({PARQUET}, {path}) AS {QUERIES[query]}")
    started = time.monotonic()
    job.get_job_client().get_job_execution_result().result()
    return {"start": started - called, "seconds": time.monotonic() - started}
