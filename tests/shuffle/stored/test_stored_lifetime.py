"""Invariant: a failed write or a drop affects no other output, and a drop leaves nothing."""

import os
import pickle
import subprocess
import sys
import threading
from contextlib import suppress

import anyio
import pyarrow as pa
import pytest

import laminar
from laminar.shuffle.retained import writing
from laminar.shuffle.stored import client, upload
from laminar.shuffle.stored.client import StoreClient
from laminar.storage.cloud.failures import Failure
from laminar.storage.cloud.retries import with_retries
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import table
from tests.shuffle.stored.test_stored_reads import random_rows
from tests.storage.s3_server import S3Server

KILLED_WRITER = """
import os, signal, sys
import numpy as np, pyarrow as pa, laminar
from laminar.shuffle.stored import upload

links = []
def replace(source, target, replace=os.replace):
    if links:
        os.kill(os.getpid(), signal.SIGKILL)
    links.append(replace(source, target))

os.replace = replace
upload.UPLOADS_MAX = 1
rows = pa.table({"id": np.random.default_rng(0).integers(1 << 63, size=3 << 20)})
laminar.write_shuffle("orders", rows, by="id", store=sys.argv[1])
"""


FORK_AFTER_OWN_OBSTORE = """
import os, signal, sys
import obstore.store, pyarrow as pa, laminar

if sys.argv[2] == "loaded":
    import laminar.storage.cloud.clients
obstore.store.MemoryStore().put("starts the threads of obstore", b"")
if not os.fork():
    signal.alarm(60)
    laminar.write_shuffle("s", pa.table({"id": [1]}), store=sys.argv[1])
    os._exit("laminar.storage.cloud.s3_bucket" not in sys.modules)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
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


def test_an_interrupted_write_does_not_wait_for_a_silent_store(monkeypatch, tmp_path):
    released, deleted = threading.Event(), threading.Event()

    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(StoreClient, "write", lambda *_: released.wait())
    monkeypatch.setattr(upload, "wait", interrupt)
    monkeypatch.setattr(upload, "delete_objects", lambda *_: released.wait() and deleted.set())
    monkeypatch.setattr(writing, "INTERRUPTED_CLEAN_UP_S", 0.01)
    with pytest.raises(KeyboardInterrupt):
        laminar.write_shuffle("s", table(5), store=tmp_path)
    released.set()
    assert deleted.wait(30)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells that a process is a fork")
@pytest.mark.parametrize("clients", ["loaded", "not loaded"])
def test_a_fork_avoids_the_obstore_that_its_parent_has_used_itself(monkeypatch, clients):
    monkeypatch.setenv("AWS_REGION", "us-east-1")
    with S3Server() as server:
        store = f"s3://key:secret@lake/x?scheme=http&endpoint_override={server.url[7:]}"
        subprocess.run([sys.executable, "-c", FORK_AFTER_OWN_OBSTORE, store, clients], check=True)
        assert len(server.objects) == 1


def test_a_file_uri_names_an_absolute_local_path(tmp_path):
    for prefix in ("file:", "file://", "file://localhost"):
        output = laminar.write_shuffle("s", table(5), store=f"{prefix}{tmp_path}/a%20b")
        assert output.store == str(tmp_path / "a b")
    for store in ("file://host/folder", "file:folder"):
        with pytest.raises(laminar.ConfigError, match="file:///mnt/shuffle"):
            laminar.write_shuffle("s", table(5), store=store)


@pytest.mark.every_loop
async def test_a_cancelled_drop_spares_later_writes(monkeypatch, tmp_path):
    started, written, listed = threading.Event(), threading.Event(), threading.Event()
    list_objects, deleted = client._list_objects, []

    def list_after_the_write(place):
        started.set()
        written.wait()
        try:
            return list_objects(place)
        finally:
            listed.set()

    monkeypatch.setattr(client, "_list_objects", list_after_the_write)
    monkeypatch.setattr(client, "delete_objects", lambda _, names: deleted.extend(names))
    async with cluster("a") as [node]:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: node.drop_shuffle("s", store=tmp_path))
            await anyio.to_thread.run_sync(started.wait)
            tasks.cancel_scope.cancel()
        await node.write_shuffle("s", table(5), store=tmp_path)
        written.set()
        await anyio.to_thread.run_sync(listed.wait)
    assert deleted == []


async def test_a_cancelled_request_is_not_repeated():
    has_failed, has_ended = threading.Event(), threading.Event()

    def busy():
        has_failed.set()
        raise OSError("503")

    def request():
        with suppress(OSError):
            with_retries("s3://cancelled", busy, lambda _: Failure.BUSY)
        has_ended.set()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(client.until_cancelled, request)
        await anyio.to_thread.run_sync(has_failed.wait)
        tasks.cancel_scope.cancel()
    assert await anyio.to_thread.run_sync(has_ended.wait, 30)


def test_closing_a_reader_ends_the_retries_of_its_prefetches(monkeypatch, tmp_path):
    outputs = [laminar.write_shuffle("s", table(5), store=tmp_path) for _ in range(2)]
    read, has_failed, has_ended = StoreClient.read, threading.Event(), threading.Event()

    def busy():
        has_failed.set()
        raise OSError("503")

    def read_only_the_first(self, place, name, *arguments):
        if name.startswith(outputs[0]._location.id.hex()):
            return read(self, place, name, *arguments)
        try:
            return with_retries("s3://closed", busy, lambda _: Failure.BUSY)
        finally:
            has_ended.set()

    monkeypatch.setattr(StoreClient, "read", read_only_the_first)
    with laminar.read_shuffle(outputs) as reader:
        reader.read_next_batch()
        has_failed.wait()
    assert has_ended.wait(30)
    with pytest.raises(laminar.ClosedError):
        reader.read_next_batch()


def test_a_silent_store_does_not_delay_the_reads_of_another(monkeypatch, tmp_path):
    silent, healthy = (laminar.write_shuffle("s", table(5), store=tmp_path / n) for n in "ab")
    read, released = StoreClient.read, threading.Event()

    def read_unless_silent(self, place, *arguments):
        if place.store == silent.store:
            released.wait()
        return read(self, place, *arguments)

    monkeypatch.setattr(StoreClient, "read", read_unless_silent)
    monkeypatch.setattr("laminar.shuffle.retained.fetcher.DOWNLOADS_MAX", 1)
    try:
        with pytest.raises(TimeoutError):
            laminar.read_shuffle(silent, timeout_s=0.05).read_all()
        assert laminar.read_shuffle(healthy, timeout_s=30).read_all() == table(5)
    finally:
        released.set()


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_fork_cannot_continue_the_read_of_its_parent(tmp_path):
    outputs = [laminar.write_shuffle("s", table(5), store=tmp_path) for _ in range(2)]
    with laminar.read_shuffle(outputs) as reader:
        first = pa.Table.from_batches([reader.read_next_batch()])  # of one output, or of both
        if not (child := os.fork()):
            try:
                reader.read_all()
            finally:
                os._exit(not isinstance(sys.exception(), laminar.ClosedError))
        assert os.waitpid(child, 0)[1] == 0
        assert pa.concat_tables([first, reader.read_all()]) == pa.concat_tables([table(5)] * 2)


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


async def test_a_copy_and_a_merge_read_their_sources_with_the_credentials_of_store(monkeypatch):
    monkeypatch.setenv("AWS_REGION", "us-east-1")
    read, read_stores = StoreClient.read, set()

    def recording_read(self, place, *arguments):
        read_stores.add(place.store)
        assert "secret" in place.store  # or the client would look for other credentials
        return read(self, place, *arguments)

    monkeypatch.setattr(StoreClient, "read", recording_read)
    with S3Server() as server:
        store = f"s3://key:secret@lake/x?scheme=http&endpoint_override={server.url[7:]}"
        async with cluster("a") as [node]:
            written = await node.write_shuffle("s", table(5), store=store)
            output = pickle.loads(pickle.dumps(written))
            copy = await node.copy_output(output, store=store)
            merged = await node.merge_outputs([output], store=store)
        assert read_stores == {store}
        for result in (copy, merged):
            assert laminar.read_shuffle(result).read_all() == table(5)
