"""Queries on many workers, of which one may be killed or slowed down."""

from __future__ import annotations

import os
import pickle
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from benchmarks.child import Link
from benchmarks.peers.sql import Tables, rows_of

KILL_AT = 0.7
STOPPED_S, RUNNING_S = 0.45, 0.05
WARM_UP = "select max(o_custkey + 1) from orders"
SETTLE_S = 5


class Engine(NamedTuple):
    """``worker`` is an argument in the command line of each of its workers."""

    execute: Callable[[str], Any]
    worker: str


def run(
    link: Link,
    *,
    engine: str,
    size: list[int],
    fault: str,
    tables: Tables,
    queries: Mapping[str, str],
    scratch: str,
) -> None:
    """Report the seconds and the machine's CPU seconds of each query, without and with the fault.

    ``size`` is the workers, their threads and the MiB per thread. Rows are left in ``scratch``.
    """
    with contextmanager(_ENGINES[engine])(tables, scratch, *size) as started:
        started.execute(WARM_UP)
        for number, text in queries.items():
            if fault:
                started.execute(text)  # or the second run would be the warmer one
            rows, plain = _measured(started, text)
            disturbed = None
            while fault and disturbed is None:
                with _FAULTS[fault](_pids_of(started.worker)[-1], plain[0]) as has_happened:
                    rows, cost = _measured(started, text)
                # A run that ends before the fault is one more without it.
                plain, disturbed = (plain, cost) if has_happened.is_set() else (cost, None)
                time.sleep(SETTLE_S)  # a replacement starts
            Path(scratch, f"{number}.pickle").write_bytes(pickle.dumps(rows))
            link.report(plain=plain, disturbed=disturbed)


def _measured(engine: Engine, text: str) -> tuple[Any, tuple[float, float]]:
    def cpu_s() -> float:
        times = psutil.cpu_times()
        return times.user + times.system + times.softirq

    started, before = time.monotonic(), cpu_s()
    rows = engine.execute(text)
    return rows, (time.monotonic() - started, cpu_s() - before)


@contextmanager
def _kill(pid: int, seconds: float) -> Iterator[threading.Event]:
    killed = threading.Event()

    def kill() -> None:
        os.kill(pid, signal.SIGKILL)
        killed.set()

    (timer := threading.Timer(KILL_AT * seconds, kill)).start()
    try:
        yield killed
    finally:
        timer.cancel()


@contextmanager
def _stall(pid: int, _: float) -> Iterator[threading.Event]:
    stopped, ended = threading.Event(), threading.Event()

    def stall() -> None:
        while not ended.wait(RUNNING_S):
            os.kill(pid, signal.SIGSTOP)
            stopped.set()
            time.sleep(STOPPED_S)
            os.kill(pid, signal.SIGCONT)

    (thread := threading.Thread(target=stall)).start()
    try:
        yield stopped
    finally:
        ended.set()
        thread.join()


def _pids_of(program: str) -> list[int]:
    children = (it.as_dict(["pid", "cmdline"]) for it in psutil.Process().children(recursive=True))
    return [it["pid"] for it in children if program in (it["cmdline"] or ())]


def _laminar(tables: Tables, _: str, workers: int, threads: int, mib: int) -> Iterator[Engine]:
    import laminar

    limit = threads * mib << 20
    with laminar.Context(
        tables, workers=workers, threads=threads, memory_limit_bytes=limit
    ) as context:
        yield Engine(lambda text: rows_of(context.sql(text).read_all()), "laminar.batch")


def _datafusion(tables: Tables, _: str, workers: int, threads: int, __: int) -> Iterator[Engine]:
    from datafusion import SessionConfig, SessionContext

    context = SessionContext(SessionConfig().with_target_partitions(workers * threads))
    for name, folder in tables.items():
        context.register_parquet(name, f"{folder}/")
    yield Engine(lambda text: rows_of(context.sql(text).to_arrow_table()), "")


_FAULTS = {"kill": _kill, "stall": _stall}
_ENGINES: dict[str, Any] = {"Laminar": _laminar, "DataFusion": _datafusion}
