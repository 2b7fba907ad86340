"""Invariant: a failed write or a drop affects no other output, and a drop leaves nothing."""

import pickle
import subprocess
import sys
import threading

import anyio
import pytest

import laminar
from laminar.shuffle.stored import upload
from laminar.shuffle.stored.client import StoreClient
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import table
from tests.shuffle.stored.test_stored_reads import random_rows
from tests.storage.s3_server import S3Server

KILLED_WRITER = """
import os, signal, sys
import numpy as np, pyarrow as pa, laminar
from laminar.shuffle.stored import upload

links = []
def link(source, target, link=os.link):
    if links:
        os.kill(os.getpid(), signal.SIGKILL)
    links.append(link(source, target))

os.link = link
upload.UPLOADS_MAX = 1
rows = pa.table({"id": np.random.default_rng(0).integers(1 << 63, size=3 << 20)})
laminar.write_shuffle("orders", rows, by="id", store=sys.argv[1])
"""


def files(folder):
    return {path for path in folder.rglob("*") if path.is_file()}


def test_a_drop_deletes_only_its_shuffle(tmp_path):
    names = ["orders", "Orders", "orders/", "orders 2", "../orders", "ö" * 500, "\ud800"]
    outputs = {name: laminar.write_shuffle(name, table(5), store=tmp_path) for name in names}
    foreign = [tmp_path / "orders" / "a.parquet", next(tmp_path.iterdir()) / "notes.txt"]
    for path in foreign:
        path.parent.mkdir(exist_ok=True)
        path.write_text("a user's file")
    for name in names:
        for _ in range(2):
            laminar.drop_shuffle(name, store=tmp_path)
        with pytest.raises(laminar.OutputLostError):
            laminar.read_shuffle(outputs.pop(name)).read_all()
        for other in outputs.values():
            assert laminar.read_shuffle(other).read_all() == table(5)
    assert files(tmp_path) == set(foreign)


@pytest.mark.slow
def test_a_killed_writer_affects_no_handle_and_its_objects_are_dropped(tmp_path):
    output = laminar.write_shuffle("orders", table(5), store=tmp_path)
    before = files(tmp_path)
    writer = subprocess.run([sys.executable, "-c", KILLED_WRITER, tmp_path], check=False)
    assert (writer.returncode, len(files(tmp_path) - before)) == (-9, 2)
    assert laminar.read_shuffle(output).read_all() == table(5)
    laminar.drop_shuffle("orders", store=tmp_path)
    assert not list(tmp_path.iterdir())


def test_a_write_whose_input_fails_leaves_nothing(monkeypatch, tmp_path):
    monkeypatch.setattr(upload, "OBJECT_BYTES", 1000)
    monkeypatch.setattr("laminar.shuffle.retained.output.RUN_BYTES_MAX", 1)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))

    def rows():
        yield random_rows(1 << 20)
        assert files(tmp_path)
        raise KeyError("the input")

    with pytest.raises(KeyError, match="the input"):
        laminar.write_shuffle("s", rows(), by="id", memory_limit=0, store=tmp_path)
    assert not files(tmp_path)


@pytest.mark.every_loop
async def test_a_cancelled_write_leaves_nothing(monkeypatch, tmp_path):
    started, cancelled, write = threading.Event(), threading.Event(), StoreClient.write

    def write_after_cancellation(*arguments):
        started.set()
        cancelled.wait()
        write(*arguments)

    monkeypatch.setattr(StoreClient, "write", write_after_cancellation)
    async with cluster("a") as [node], anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: node.write_shuffle("s", table(5), store=tmp_path))
        await anyio.to_thread.run_sync(started.wait)
        tasks.cancel_scope.cancel()
        cancelled.set()
    assert not files(tmp_path)


def test_a_read_times_out_and_a_closed_reader_raises(monkeypatch, tmp_path):
    output, released = laminar.write_shuffle("s", table(5), store=tmp_path), threading.Event()
    with laminar.read_shuffle(output) as reader:
        pass
    with pytest.raises(laminar.ClosedError):
        reader.read_all()
    monkeypatch.setattr(StoreClient, "read", lambda *_: released.wait())
    with pytest.raises(TimeoutError, match="timeout_s"):
        laminar.read_shuffle(output, timeout_s=0.01).read_all()
    released.set()


def test_a_handle_has_no_credentials(monkeypatch):
    monkeypatch.setenv("AWS_REGION", "us-east-1")
    with S3Server() as server:
        address = f"lake/x?scheme=http&endpoint_override={server.url[7:]}"
        store = f"s3://the-key:the/secret@{address}"
        written = laminar.write_shuffle("s", table(5), store=store)
        pickled = pickle.dumps([written, repr(written), written.store, list(server.objects)])
        assert b"the-key" not in pickled
        assert b"secret" not in pickled
        output = pickle.loads(pickled)[0]
        assert output.store == f"s3://{address}"
        assert laminar.read_shuffle(output, store=store).read_all() == table(5)
        with pytest.raises(laminar.ConfigError, match="but the outputs are in s3://lake/x"):
            laminar.read_shuffle(output, store="s3://key:secret@other")
        laminar.drop_outputs(output, store=store)
        assert not server.objects
