"""Locks, timeouts, crashes and silent servers delay a database sink, and lose no row."""

import logging
import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pyarrow as pa
import pytest

from laminar import flow
from laminar.flow.staging.databases import sqlite
from laminar.flow.staging.databases.table import SqlTable
from tests.flow.staging.targets import (
    POSTGRES,
    Database,
    Staging,
    add_file,
    needs_postgres,
    on,
    on_databases,
)
from tests.postgres_server import Postgres

WAIT_S = 30


def with_own_server(test):
    for mark in needs_postgres:
        test = mark(test)
    return test


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    watchdog = "laminar.flow.staging.databases.postgres_watchdog"
    monkeypatch.setattr(f"{watchdog}.FIRST_PROBE_S", 0.5)
    monkeypatch.setattr(f"{watchdog}.PROBE_INTERVAL_S", 0.1)
    monkeypatch.setattr(f"{watchdog}.PROBE_TIMEOUT_S", 2)
    monkeypatch.setattr(sqlite, "BUSY_TIMEOUT_S", 0.1)


@contextmanager
def warning_about(words):
    """An event that is set when such a warning is logged."""
    logged, handler = threading.Event(), logging.Handler()
    handler.emit = lambda record: words in record.getMessage() and logged.set()
    logging.getLogger("laminar").addHandler(handler)
    try:
        yield logged
    finally:
        logging.getLogger("laminar").removeHandler(handler)


@pytest.mark.parametrize(
    ("target", "timeout"),
    [
        ("sqlite", None),
        *(
            pytest.param("postgres", timeout, marks=needs_postgres)
            for timeout in (None, "statement_timeout", "lock_timeout")
        ),
    ],
    indirect=["target"],
)
def test_a_lock_is_waited_for_and_reported(target, staging, timeout):
    staging = staging(key="k")
    staging.write(k=[1], v=[0])
    staging.checkpoint(pa.record_batch({"k": [1], "v": [2]}))
    with (
        ThreadPoolExecutor(1) as thread,
        closing(target.connect()) as other,
        warning_about("waits for a lock") as reported,
    ):
        if timeout:
            target.set(f"{timeout} = 200")
        other.execute("BEGIN")
        other.execute("UPDATE t SET v = 1")
        commit = thread.submit(staging.commit)
        assert reported.wait(WAIT_S)
        other.execute("COMMIT")
        commit.result()
    assert target.rows() == [(1, 2)]


@on(POSTGRES)
def test_a_slow_commit_exceeds_the_statement_timeout_without_a_warning(target, staging, caplog):
    target.execute("CREATE TABLE t (k int, slow text DEFAULT pg_sleep(0.8)::text)")
    target.set("statement_timeout = 300")
    staging().write(k=[1])
    assert (target.rows(), caplog.text) == ([(1, "")], "")


@on_databases
@pytest.mark.slow
def test_progress_counts_no_row_before_its_commit(target, tmp_path):
    add_file(tmp_path, "1,1", "2,2")
    target.create_strict()
    if target.kind == "sqlite":
        target.execute("PRAGMA journal_mode = DELETE")  # so that a reader blocks the commit
    written = []
    with closing(target.connect()) as other:

        def block_the_commit(rows):
            (tmp_path / "reading").touch()
            while not (tmp_path / "locked").exists():
                threading.Event().wait(0.01)
            return rows

        def watch(progress):
            if (tmp_path / "reading").exists() and not (tmp_path / "locked").exists():
                other.execute("BEGIN")
                other.execute("INSERT INTO t VALUES (1, 0)")
                (tmp_path / "locked").touch()
            if progress.rows_read and progress.checkpoint and len(written) < 3:
                written.append(progress.rows_written)
                if len(written) == 3:
                    other.execute("ROLLBACK")

        rows = flow.read(flow.files(tmp_path / "in")).map(block_the_commit)
        job = rows.write(target.sink(key="k"))
        end = flow.run(job, workers=1, store=tmp_path / "state", on_progress=watch)
    assert (written, end.rows_written) == ([0, 0, 0], 2)


@with_own_server
def test_a_commit_is_durable_without_synchronous_commit(tmp_path):
    with Postgres("synchronous_commit=off", "wal_writer_delay=10s") as server:
        target = Database("postgres", server.url())
        staging = Staging(target.sink(), tmp_path)
        for key in range(3):
            staging.write(k=[key])
        server.crash()
        server.start()
        assert target.rows() == [(0,), (1,), (2,)]


@on("sqlite")
def test_sqlite_flushes_each_commit(target, staging):
    target.execute("CREATE TABLE t (k INT)")
    table = staging().sink.table
    assert table._run(lambda it: it.execute("PRAGMA synchronous").fetchall()) == [(3,)]


@with_own_server
@pytest.mark.slow
def test_a_server_that_stops_answering_is_noticed(tmp_path, monkeypatch):
    """Its kernel still acknowledges all data, so no keepalive would notice."""
    record, paused = SqlTable._record, []

    def pause_the_server(table, connection, *arguments):
        if not paused:
            paused.extend([server.pid, connection.info.backend_pid])
            for pid in paused:
                os.kill(pid, signal.SIGSTOP)
        record(table, connection, *arguments)

    with Postgres() as server, ThreadPoolExecutor(1) as thread:
        target = Database("postgres", server.url())
        staging = Staging(target.sink(), tmp_path)
        staging.checkpoint(pa.record_batch({"k": [1]}))
        monkeypatch.setattr(SqlTable, "_record", pause_the_server)
        with warning_about("does not answer") as reported:
            commit = thread.submit(staging.commit)
            is_reported = reported.wait(WAIT_S)
        for pid in paused:
            os.kill(pid, signal.SIGCONT)
        commit.result()
        assert (is_reported, target.rows()) == (True, [(1,)])


@with_own_server
@pytest.mark.slow
def test_a_session_that_ends_behind_a_proxy_is_noticed(tmp_path):
    """As after a failover, the proxy keeps the old connection open, and new ones work."""
    has_vanished = threading.Event()

    def forward(source, destination, is_silent):
        with suppress(OSError):
            while data := source.recv(65536):
                if b"VANISH" in data and not has_vanished.is_set():
                    has_vanished.set()
                    is_silent.set()
                    destination.shutdown(socket.SHUT_RDWR)
                elif not is_silent.is_set():
                    destination.sendall(data)
            if not is_silent.is_set():
                destination.shutdown(socket.SHUT_WR)

    def serve():
        with suppress(OSError):
            while True:
                ends = [listener.accept()[0], socket.create_connection(("127.0.0.1", server.port))]
                sockets.extend(ends)
                is_silent = threading.Event()
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=forward, args=(*pair, is_silent), daemon=True).start()

    sockets = [listener := socket.create_server(("127.0.0.1", 0))]
    with Postgres() as server:
        threading.Thread(target=serve, daemon=True).start()
        url = server.url().replace(str(server.port), str(listener.getsockname()[1]))
        try:
            Staging(Database("postgres", url).sink(), tmp_path).write(k=["VANISH"])
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            for end in sockets:
                end.close()
        assert has_vanished.is_set()
        assert Database("postgres", server.url()).rows() == [("VANISH",)]
