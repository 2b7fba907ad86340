"""The tables that staged sinks write to, each with an independent reader."""

import json
import shutil
import sqlite3
from contextlib import closing

import deltalake
import msgspec
import pyarrow as pa
import pytest

from laminar import flow
from laminar.checkpoint.log import StoreLog
from laminar.flow.operators.grouping import plain
from laminar.flow.staging.backlog import Backlog, Staged
from laminar.flow.staging.committer import Committer
from laminar.storage.local.folder_store import FolderStore
from tests import postgres_server

needs_postgres = [
    pytest.mark.interop,
    pytest.mark.skipif(
        postgres_server.programs() is None, reason=f"NOT TESTED: {postgres_server.MISSING}"
    ),
]
POSTGRES = pytest.param("postgres", marks=needs_postgres)


def on(*kinds):
    return pytest.mark.parametrize("target", kinds, indirect=True)


on_databases = on("sqlite", POSTGRES)
on_all = on("sqlite", "delta", POSTGRES)


class Database:
    """The table ``t``."""

    def __init__(self, kind, url):
        self.kind, self.url = kind, url

    def sink(self, table="t", **options):
        return flow.database(self.url, table, **options)

    def connect(self):
        if self.kind == "sqlite":
            return sqlite3.connect(self.url, isolation_level=None)
        import psycopg

        return psycopg.connect(self.url, autocommit=True)

    def execute(self, statement):
        with closing(self.connect()) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def rows(self):
        return sorted(self.execute("SELECT * FROM t"), key=repr)

    def set(self, setting):
        """Change a default of the PostgreSQL database, for later connections."""
        self.execute(f"ALTER DATABASE {self.url.rpartition('/')[2]} SET {setting}")

    def create_strict(self):
        """A table of ``k`` and ``v``, which rejects a ``v`` that is null or above 32,767."""
        self.execute("CREATE TABLE t (k BIGINT PRIMARY KEY, v INT NOT NULL CHECK (v < 32768))")

    def drop(self):
        self.execute("DROP TABLE t")


class Delta:
    kind = "delta"

    def __init__(self, path):
        self.path = path

    def sink(self, **options):
        return flow.delta(self.path, **options)

    def table(self):
        return deltalake.DeltaTable(self.path)

    def rows(self):
        rows = pa.table(self.table().scan()).to_pylist()
        return sorted((tuple(row.values()) for row in rows), key=repr)

    def create_strict(self):
        schema = pa.schema([pa.field("k", pa.int64(), False), pa.field("v", pa.int16(), False)])
        deltalake.DeltaTable.create(self.path, schema)

    def drop(self):
        shutil.rmtree(self.path)


class Staging:
    """Does for a sink what the workers of a job do, one step at a time."""

    def __init__(self, sink, folder, store=None):
        self.sink = sink.planned(resuming=False)
        self.store = store or FolderStore(folder / "state")
        self.backlog = Backlog(self.store, "job/sinks/0/")
        self.log = StoreLog(self.store, "job")
        self.id = self.epoch = 1

    def prepare(self, *workers):
        """Each worker has a list of batches. Returns the transactions of their checkpoint."""
        self.id += 1
        transactions = []
        for batches in workers:
            writer = self.backlog.writer(self.epoch, self.id)
            earlier = []
            for batch in map(plain, batches):
                if self.sink.changes:
                    self.sink.changes.check(batch.schema, self.sink)
                self.sink.accept(batch.schema, earlier)
                earlier.append(batch.schema)
                writer.write(batch)
            transactions.append(json.loads(msgspec.json.encode(Staged(self.id, writer.finish()))))
        return transactions

    def checkpoint(self, *batches):
        self.backlog.add(self.prepare(batches))

    def committer(self):
        return Committer(self.sink, self.backlog, self.log, self.epoch, "0123456789abcdef")

    def commit(self):
        committer = self.committer()
        while committer.step():
            pass

    def write(self, rows=None, **columns):
        self.checkpoint(pa.record_batch(columns if rows is None else rows))
        self.commit()


def add_file(folder, *rows, header="k,v"):
    (folder / "in").mkdir(exist_ok=True)
    number = len(list((folder / "in").iterdir()))
    (folder / f"in/{number:03}.csv").write_text("\n".join([header, *rows]) + "\n")


def run(job, folder, **options):
    """Returns the job's events."""
    events = []
    options = {"workers": 1, "store": folder / "state", "on_event": events.append} | options
    flow.run(job, on_progress=lambda _: None, **options)
    return "\n".join(events)
