"""``EtcdMetadata`` on a real etcd that is killed, compacted and emptied under it."""

import random
from contextlib import asynccontextmanager

import anyio
import pytest

from laminar.cluster.etcd import EtcdKv
from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import text
from laminar.config import EtcdConfig, MetadataConfig
from laminar.errors import (
    ConflictError,
    KvUnavailableError,
    MetadataUnavailableError,
    NewerFormatError,
)
from laminar.metadata.etcd_store import EtcdMetadata
from laminar.metadata.store import Item, Update
from laminar.testing.metadata import check_metadata
from tests import etcd_server
from tests.etcd_server import EtcdServer

pytestmark = etcd_server.missing


@pytest.fixture
def server(tmp_path):
    server = EtcdServer(tmp_path)
    yield server
    server.kill()


def store(server, **settings):
    config = EtcdConfig((server.endpoint,), backoff_initial_s=0.01, backoff_max_s=0.1, **settings)
    return EtcdMetadata(config, MetadataConfig(), random.Random(1))


@pytest.mark.slow
async def test_contract(server):
    numbers = iter(range(100))

    @asynccontextmanager
    async def stores():
        prefix = f"/test/{next(numbers)}"
        async with store(server, prefix=prefix) as a, store(server, prefix=prefix) as b:
            yield a, b

    await check_metadata(stores)


def lose_responses(monkeypatch, count):
    """Drop the next ``count`` responses after etcd has applied their requests."""
    receive, lost = EtcdClient._body, iter(range(count))

    async def body(client, response):
        result = await receive(client, response)
        if next(lost, None) is not None:
            raise KvUnavailableError("the answer is lost")
        return result

    monkeypatch.setattr(EtcdClient, "_body", body)


async def test_a_transaction_whose_response_is_lost_is_applied_once(server, monkeypatch):
    async with store(server) as metadata:
        first = await metadata.commit({"k": b"1"})
        lose_responses(monkeypatch, 3)
        second = await metadata.commit({"k": b"2"}, {"k": first})
        assert await metadata.get("k") == Item(b"2", second)
        lose_responses(monkeypatch, 3)
        with pytest.raises(ConflictError) as raised:
            await metadata.commit({"k": b"3"}, {"k": first})
        assert raised.value.found == second


async def test_a_watch_resumes_after_an_etcd_restart(server):
    async with store(server) as metadata, metadata.watch("k") as updates:
        assert (await anext(updates)).complete
        revision = await metadata.commit({"k": b"1"})
        server.kill()
        with anyio.move_on_after(0.1):
            assert await anext(updates) == Update(revision, {"k": Item(b"1", revision)})
            await anext(updates)
        server.start()
        revision = await metadata.commit({"k": b"2"})
        update = await anext(updates)
        while update.revision < revision:
            update = await anext(updates)
        assert update == Update(revision, {"k": Item(b"2", revision)})


@pytest.mark.slow
async def test_a_watch_resynchronises_after_etcd_loses_its_data(server):
    async with store(server) as metadata, metadata.watch("k") as updates:
        assert (await anext(updates)).complete
        for number in range(3):
            revision = await metadata.commit({"k": b"%d" % number})
            assert await anext(updates) == Update(revision, {"k": Item(b"%d" % number, revision)})
        server.kill()
        server.forget()
        server.start()
        assert await anext(updates) == Update(1, {}, complete=True)
        with pytest.raises(MetadataUnavailableError, match="etcd has lost"):
            await metadata.commit({"k": b"3"})
        revision = await metadata.commit({"k": b"3"})
        assert await anext(updates) == Update(revision, {"k": Item(b"3", revision)})


async def test_a_watch_behind_a_compaction_gets_a_full_snapshot(server):
    async with store(server) as metadata, metadata.watch("k") as updates:
        assert (await anext(updates)).complete
        for number in range(3):
            revision = await metadata.commit({"k": b"%d" % number})
        await metadata._client.call("kv/compaction", {"revision": str(revision)})
        update = await anext(updates)
        assert update.complete
        assert update.items == {"k": Item(b"2", revision)}


async def test_a_stopped_etcd_is_reported_as_unavailable(server):
    async with store(server, request_timeout_s=0.2) as metadata:
        server.kill()
        with pytest.raises(MetadataUnavailableError, match="did not respond"):
            await metadata.commit({"k": b"1"})


async def test_a_newer_layout_is_refused_and_untouched(server):
    key = {"key": text(b"/laminar.format")}
    async with store(server) as first, store(server) as second:
        await first.get("k")
        call = first._client.call
        assert (await call("kv/range", key)).kvs[0].value == b"1"
        before = (await call("kv/put", key | {"value": text(b"2")})).header
        with pytest.raises(NewerFormatError, match="etcd layout format version 2"):
            await second.commit({"k": b"1"})
        with pytest.raises(NewerFormatError, match="etcd layout format version 2"):
            await EtcdKv("a", EtcdConfig((server.endpoint,))).__aenter__()
        assert (await call("kv/range", key)).header == before


async def test_a_scan_joins_its_pages(server):
    async with store(server, page_keys_max=3) as metadata:
        keys = [f"k{number:02}" for number in range(10)]
        revision = await metadata.commit(dict.fromkeys([*keys, "other"], b"1"))
        assert await metadata.scan("k") == dict.fromkeys(keys, Item(b"1", revision))
