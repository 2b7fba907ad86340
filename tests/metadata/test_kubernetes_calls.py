"""The metadata store in an object of Kubernetes, on asyncio."""

import random
import ssl
from contextlib import asynccontextmanager

import anyio
import psutil
import pytest

from laminar.config import KubernetesConfig, MetadataConfig
from laminar.consensus.record_format import RecordFormat
from laminar.errors import ConfigError, ConflictError, MetadataUnavailableError, NewerFormatError
from laminar.metadata.client import MetadataClient
from laminar.metadata.commands import Done, Grant
from laminar.metadata.kubernetes_calls import KubernetesCalls
from laminar.metadata.store import Item, Update
from laminar.testing.certificates import Authority
from laminar.testing.metadata import check_metadata
from tests.metadata.kubernetes_server import KubernetesServer


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def server(tmp_path):
    async with KubernetesServer(tmp_path).running() as server:
        yield server


def store(server, name="metadata", **settings):
    config = KubernetesConfig(name, api_server=server.url, account_folder=str(server.folder))
    limits = MetadataConfig(**settings)
    return MetadataClient(KubernetesCalls(config, limits, random.Random(1)), limits)


@pytest.mark.slow
async def test_contract(server):
    numbers = iter(range(100))

    @asynccontextmanager
    async def stores():
        name = f"metadata-{next(numbers)}"
        async with store(server, name) as a, store(server, name) as b:
            yield a, b

    await check_metadata(stores)


async def test_a_transaction_whose_response_is_lost_is_applied_once(server):
    async with store(server) as metadata:
        first = await metadata.commit({"k": b"1"})
        server.responses_lost = 2
        second = await metadata.commit({"k": b"2"}, {"k": first})
        assert second == first + 1
        assert await metadata.get("k") == Item(b"2", second)
        with pytest.raises(ConflictError):
            await metadata.commit({"k": b"3"}, {"k": first})


@pytest.mark.slow
async def test_a_timeout_names_the_api_servers_error(server):
    async with store(server, request_timeout_s=1) as metadata:
        server.busy = True
        with pytest.raises(MetadataUnavailableError, match=r"within 1 s: .*503"):
            await metadata.commit({"k": b"1"})


async def test_a_watch_resynchronises_after_the_config_map_is_deleted(server):
    async with store(server) as other, store(server) as metadata, metadata.watch() as updates:
        await other.commit({"k": b"1"})
        assert (await anext(updates)).complete
        revision = await other.commit({"k": b"2"})
        assert await anext(updates) == Update(revision, {"k": Item(b"2", revision)})
        server.delete("metadata")
        server.compact()
        revision = await other.commit({"l": b"1"})
        update = await anext(updates)
        while not update.items:
            update = await anext(updates)
        assert update == Update(revision, {"l": Item(b"1", revision)}, complete=update.complete)
        assert await metadata.scan() == {"l": Item(b"1", revision)}


@pytest.mark.slow
async def test_another_client_expires_an_abandoned_lease(server):
    async with store(server) as other:
        with anyio.CancelScope() as scope:
            async with store(server) as metadata:
                granted = await metadata._call(Grant(1.0), Done)
                await metadata.commit({"mine": b""}, lease=granted.number)
                scope.cancel()
        async with other.watch("mine") as updates:
            assert (await anext(updates)).items
            assert (await anext(updates)).items == {"mine": None}


@pytest.mark.parametrize("cancelled", [False, True])
async def test_closing_does_not_leave_a_tls_shutdown_pending(tmp_path, monkeypatch, cancelled):
    files = Authority(tmp_path).certify("api")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.certificate, files.key)
    trusted = ssl.create_default_context(cafile=files.ca)
    trusted.check_hostname = False
    trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the test's CA declares no key usage
    monkeypatch.setattr("laminar.metadata.config_map.trusting", lambda _: trusted)

    def connections():
        return [it for it in psutil.Process().net_connections() if server.port in it.raddr]

    async with KubernetesServer(tmp_path).running(tls) as server:
        with anyio.CancelScope() as scope:
            async with store(server):
                watch = await server.watchers.get()
                watch.pause_reading()  # never answers the client's close_notify
                assert connections()
                if cancelled:
                    scope.cancel()
        left = connections()
        watch.abort()
    assert left == []


async def test_a_forbidden_request_names_the_required_permissions(server):
    server.allowed = False
    with pytest.raises(ConfigError, match=r"403 .* needs get, create, update and watch"):
        await store(server).__aenter__()


async def test_a_newer_layout_is_refused_and_untouched(server, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("laminar.metadata.kubernetes_calls.FORMAT", RecordFormat("newer", 2))
        async with store(server) as metadata:
            await metadata.commit({"k": b"1"})
    writes = len(server.events)
    with pytest.raises(NewerFormatError, match="default/metadata has ConfigMap layout format"):
        await store(server).__aenter__()
    assert len(server.events) == writes


@pytest.mark.parametrize(
    ("limit", "advice"), [(500, "raise metadata.bytes_max"), (5000, "`voters` or `etcd`")]
)
async def test_a_full_store_names_the_limit_that_applies(server, monkeypatch, limit, advice):
    monkeypatch.setattr("laminar.metadata.kubernetes_calls.BYTES_MAX", 1000)
    async with store(server, bytes_max=limit) as metadata:
        with pytest.raises(ConfigError, match=advice):
            await metadata.commit({"k": bytes(1000)})
