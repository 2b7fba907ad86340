"""PyFlink on a standalone cluster, tuned to fail over quickly. Runs in PyFlink's interpreter."""

from __future__ import annotations

import os
import subprocess
import threading
from pathlib import Path

import pyflink
from pyflink.table import EnvironmentSettings, TableEnvironment

from benchmarks.child import Link
from benchmarks.peers.ticks import KEYS, TICK_S

SETTINGS = {
    "rest.port": "18081",
    "rest.bind-address": "localhost",
    "jobmanager.rpc.port": "16123",
    "taskmanager.memory.process.size": "1g",
    # One undeliverable heartbeat marks a killed worker as dead, long before the timeout.
    "heartbeat.interval": "200ms",
    "heartbeat.rpc-failure-threshold": "1",
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": "1000",
    "restart-strategy.fixed-delay.delay": "100ms",
}


def ticks(link: Link, *, folder: str, workers: int) -> None:
    """Count ticks by key until killed. One worker is a spare, and dead ones are replaced."""
    programs = Path(pyflink.__path__[0]) / "bin"
    os.environ.update(FLINK_LOG_DIR=folder, FLINK_PID_DIR=folder)
    options = [it for name, value in SETTINGS.items() for it in ("-D", f"{name}={value}")]

    def start(program: str) -> None:
        # The scripts exec Java, so the output file has the id of the process that writes it.
        shell = ["sh", "-c", 'exec "$@" > "$0/$$"', f"{folder}/out"]
        subprocess.Popen([*shell, programs / program, "start-foreground", *options])

    def replace_workers() -> None:
        while link.receive():  # after the recovery, which a starting JVM would slow down
            start("taskmanager.sh")

    link.report(ready=True)
    start("jobmanager.sh")
    for _ in range(workers + 1):
        start("taskmanager.sh")
    threading.Thread(target=replace_workers, daemon=True).start()
    tables = TableEnvironment.create(EnvironmentSettings.in_streaming_mode())
    for name, value in {
        **SETTINGS,
        "execution.target": "remote",
        "rest.address": "localhost",
        "parallelism.default": str(workers),
        "execution.buffer-timeout.interval": "10 ms",
        "execution.checkpointing.interval": "1 s",
        "execution.checkpointing.dir": f"file://{folder}/state",
    }.items():
        tables.get_config().set(name, value)
    rate = round(KEYS / TICK_S)
    tables.execute_sql(
        "CREATE TABLE events (v INT, now AS PROCTIME()) WITH ('connector' = 'datagen', "
        f"'rows-per-second' = '{rate}', 'scan.parallelism' = '1')"
    )
    # datagen's own sequence checkpoints all its remaining numbers, and takes seconds to restore.
    tables.execute_sql(
        "CREATE VIEW ticks AS SELECT now, COUNT(v) OVER (ORDER BY now ROWS BETWEEN UNBOUNDED "
        "PRECEDING AND CURRENT ROW) - 1 AS n FROM events"
    )
    tables.execute_sql(
        "CREATE TABLE printed (k BIGINT, total BIGINT, tick BIGINT, made BIGINT) "
        "WITH ('connector' = 'print')"
    )
    tables.execute_sql(
        f"INSERT INTO printed SELECT MOD(n, {KEYS}), COUNT(*), MAX(n / {KEYS} + 1), "
        "MAX(1000 * UNIX_TIMESTAMP(DATE_FORMAT(now, 'yyyy-MM-dd HH:mm:ss')) + "
        f"CAST(DATE_FORMAT(now, 'SSS') AS BIGINT)) FROM ticks GROUP BY MOD(n, {KEYS})"
    ).wait()
