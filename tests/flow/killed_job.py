"""A job that takes some seconds, to be killed: numbers the rows of each user, one by one.

In whatever order workers get them, a user with n rows has the numbers 1 to n in the output, each
once: a lost or duplicated row is detected. It slows down while its folder has a file ``linger``,
and raises when that has a file ``fail``.
"""

import os
import random
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

import polars as pl
import psutil
import pyarrow as pa

from laminar import flow

FOLDER = Path(os.environ["KILLED_JOB"])
PAUSE_S = float(os.environ.get("KILLED_JOB_PAUSE_S", "0.005"))


CUTS_S = float(os.environ.get("KILLED_JOB_CUTS_S", "0"))
"""The mean interval between cuts of a worker's connections."""


def cut_connections():
    """Shut down random connections of this process, to simulate an unreliable network."""
    while True:
        time.sleep(random.expovariate(1 / CUTS_S))
        numbers = [found.fd for found in psutil.Process().net_connections("tcp") if found.raddr]
        with suppress(OSError):  # it is closed by now
            if numbers:
                with socket.socket(fileno=os.dup(random.choice(numbers))) as end:
                    end.shutdown(socket.SHUT_RDWR)


def slowly(batch):
    pid = FOLDER / "pids" / str(os.getpid())  # tells the test which processes to kill
    if CUTS_S and not pid.exists():
        threading.Thread(target=cut_connections, daemon=True).start()
    pid.touch()
    if (FOLDER / "fail").exists():
        raise ValueError("injected failure")
    time.sleep(1.0 if (FOLDER / "linger").exists() else PAUSE_S)
    return batch


def numbered(state, batch):
    rows = pl.from_arrow(batch)
    users = rows.group_by("user").len("fresh")
    before = pl.from_arrow(state.get(users.select("user").to_arrow())).select("user", "seen")
    users = users.join(before, on="user", nulls_equal=True).with_columns(
        pl.col("seen").fill_null(0)
    )
    state.put(users.select("user", pl.col("seen") + pl.col("fresh")).to_arrow())
    return rows.join(users, on="user").select(
        "user", number=pl.col("seen") + pl.int_range(1, pl.len() + 1).over("user")
    )


# Lazy, because the previous release runs this file too and has only the first.
SINKS = {
    "parquet": lambda: flow.parquet(FOLDER / "out"),
    "rolled": lambda: flow.parquet(FOLDER / "out", file_age_s=0.7),
    "delta": lambda: flow.delta(FOLDER / "table", file_age_s=0.5),
    "iceberg": lambda: flow.iceberg("lake.shop.t"),
}

job = (
    flow.read(flow.files(FOLDER / "in"))
    .map(slowly)
    .key_by("user")
    .fold(numbered, {"seen": pa.int64()})
    .write(SINKS[os.environ.get("KILLED_JOB_SINK", "parquet")]())
)
