"""Each committer behind one interface, with a hook at every step that changes its target.

Rows are ids; ``p`` is their parity and the partition column. Every target starts with ``BEFORE``.
"""

import fcntl
import io
import os
import secrets
import threading
from contextlib import ExitStack, suppress
from functools import partial
from types import SimpleNamespace

import deltalake
import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from laminar import flow
from laminar.errors import OutputError
from laminar.flow.connectors.sink_context import SinkContext
from laminar.io.commit.output import open_output
from laminar.io.commit.table_commit import commit_to_table
from laminar.io.commit.tables import open_table
from laminar.io.location import location
from laminar.io.output_options import OutputOptions
from laminar.io.schema import pack_schema
from laminar.io.target import File, Target
from laminar.io.write.part_files import part_files
from laminar.storage.opening import open_store

SCHEMA = pa.schema({"id": pa.int64(), "p": pa.int64()})
BEFORE = [0, 1]


def rows(ids):
    return pa.table([ids, [it % 2 for it in ids]], schema=SCHEMA)


class Steps:
    """Counts the steps of one commit, and passes step ``number`` through ``fault``."""

    def __init__(self):
        self.arm(-1, None)

    def arm(self, number, fault):
        self._left, self._fault, self.is_hit = number, fault, False
        self._lock = threading.Lock()

    def __call__(self, apply):
        """Apply a step; False if its response is lost."""
        with self._lock:
            self._left -= 1
            is_due = self._left == -1
        if not is_due:
            apply()
            return True
        self.is_hit = True
        return self._fault(apply)


class Folder:
    """On a network file system, whose client repeats a request that got no response."""

    table = None

    def __init__(self, request, steps):
        patch = request.getfixturevalue("monkeypatch")
        self._root = request.getfixturevalue("tmp_path")
        patch.setattr("laminar.io.commit.outputs._is_alive", lambda pid: True)
        patch.setattr(os, "fsync", lambda descriptor: None)
        for name in ("rename", "replace", "link", "unlink", "rmdir"):
            patch.setattr(os, name, partial(self._call, steps, getattr(os, name)))
        patch.setattr(fcntl, "flock", partial(self._lock, fcntl.flock))
        self.blocked = threading.Event()

    def _call(self, steps, function, *arguments, **options):
        if not steps(partial(function, *arguments, **options)):
            function(*arguments, **options)

    def _lock(self, flock, descriptor, operation):
        if operation & fcntl.LOCK_NB:
            flock(descriptor, operation)
            return
        try:
            flock(descriptor, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            self.blocked.set()
            flock(descriptor, operation)

    def new_target(self):
        self.place = str(self._root / secrets.token_hex(4))

    def read(self):
        query = f"select id, p from read_parquet('{self.place}/**/*.parquet')"
        return pa.table(duckdb.connect().sql(query).arrow())


class Bucket:
    table = None

    def __init__(self, request, steps):
        self._service, patch = map(request.getfixturevalue, ("service", "monkeypatch"))
        self._service.environment(patch)
        patch.setattr(self._service, "intercept", steps)
        patch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=lambda seconds: None))
        self.blocked = threading.Event()

    def new_target(self):
        self.place = f"s3://lake/{secrets.token_hex(4)}"

    def read(self):
        prefix, ids = self.place.removeprefix("s3://lake/") + "/", []
        for name in self._service.objects(prefix):
            if name.endswith(".parquet"):
                body = self._service.client.get_object(Bucket="lake", Key=prefix + name)["Body"]
                ids += pq.ParquetFile(io.BytesIO(body.read())).read()["id"].to_pylist()
        return rows(ids)


class Delta(Bucket):
    """In a bucket, where ``deltalake`` itself repeats requests."""

    def new_target(self):
        super().new_target()
        self.table = f"delta:{self.place}"
        self._options = {"storage_options": {"aws_allow_http": "true"}}

    def append(self, ids):
        options = {"partition_by": ["p"], "mode": "append", **self._options}
        deltalake.write_deltalake(self.place, rows(ids), **options)

    def read(self):
        return pa.table(deltalake.DeltaTable(self.place, **self._options).scan())


class Iceberg:
    """Its catalog's client repeats the commit, or gives up, if a response is lost."""

    def __init__(self, request, steps):
        self._catalog, patch = map(request.getfixturevalue, ("catalog", "monkeypatch"))
        self._root = request.getfixturevalue("tmp_path")
        kind = type(self._catalog)
        commit, write = kind.commit_table, kind._write_metadata

        def committing(*arguments):
            responses = []
            if steps(lambda: responses.append(commit(*arguments))):
                return responses[0]
            return self.after_loss(partial(commit, *arguments))

        patch.setattr(kind, "commit_table", committing)
        patch.setattr(kind, "_write_metadata", lambda _, *a, **k: steps(partial(write, *a, **k)))
        self.blocked = threading.Event()

    def after_loss(self, commit):
        return commit()

    def new_target(self):
        self._name = f"shop.t{secrets.token_hex(4)}"
        self.place, self.table = str(self._root / self._name), f"iceberg:lake.{self._name}"
        self._catalog.create_table(self._name, SCHEMA).update_spec().add_identity("p").commit()

    def append(self, ids):
        self._catalog.load_table(self._name).append(rows(ids))

    def read(self):
        return self._catalog.load_table(self._name).scan().to_arrow()


class IcebergWithoutResend(Iceberg):
    def after_loss(self, commit):
        raise ConnectionResetError


def batch_commit(store, ids, *, folder=None, overwrite=False, **writing):
    """Write ``ids`` as the workers of a batch job do; returns the function that commits them."""
    run_id, stack = secrets.token_hex(4), ExitStack()
    out = f"{store.place}/{folder or run_id}" if store.table else store.place
    options = OutputOptions(partition_by=("p",), table=store.table, **writing)
    target = Target(out=location(out), writing=options, overwrite=overwrite)
    table = open_table(target)
    output = stack.enter_context(open_output(target, run_id))
    parts, files = part_files(output.place), []
    (column,) = (table.writing if table else options).partition_by
    for number, one in enumerate(ids):
        name = f"{column}={one % 2}/part-{number:05}-{run_id}.parquet"
        file = parts.create(name)
        with file.open() as sink:
            pq.write_table(rows([one]).select(["id"] if column == "p" else ["id", "p"]), sink)
        size = file.finish()
        files.append(File(name, number, 1, size, parts.receipts([name])[name]))

    def publish():
        with stack:
            if table is None:
                output.publish(files)
            else:
                commit_to_table(table, target, output, files, pack_schema(SCHEMA))

    return publish


def stream_commit(store, ids, state):
    """Prepare ``ids`` in a sink; returns the function that commits, and recovers once."""
    kind, _, name = (store.table or f"parquet:{store.place}").partition(":")
    options = {} if kind == "iceberg" else {"partition_by": "p"}
    planned = getattr(flow, kind)(name, **options).planned(resuming=True)

    def worker():
        context = SinkContext(open_store(state), "sink/", ids[0], 100, 1)
        return planned.attached(context) if store.table else planned

    sink = worker()
    transaction = sink.begin(1, f"w{ids[0]}-1")
    transaction.write(rows(ids).to_batches()[0])
    prepared = [transaction.prepare()]

    def commit():
        with suppress(OutputError):
            return sink.commit(prepared)
        return worker().commit(prepared)

    return commit
