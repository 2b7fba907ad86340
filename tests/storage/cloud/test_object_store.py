"""The object store, in memory and on an S3 server that injects faults."""

import random
from datetime import timedelta

import pytest

from laminar.errors import AlreadyExistsError, StoreError
from laminar.storage.cloud.object_store import ObjectStore
from laminar.testing.storage import STORE_CHECKS
from tests.storage.s3_server import S3Server
from tests.wiring import free_addr

pytest.importorskip("obstore")

from obstore.store import MemoryStore, S3Store

INSTANT = timedelta(milliseconds=1)
NO_BACKOFF = {"backoff": {"init_backoff": INSTANT, "max_backoff": 2 * INSTANT}}


@pytest.fixture
def server():
    with S3Server() as server:
        yield server


@pytest.fixture
def three_attempts(monkeypatch):
    monkeypatch.setattr("laminar.storage.cloud.object_store.BACKOFF_S", (0, 0))
    monkeypatch.setattr("laminar.storage.cloud.object_store.ATTEMPTS_MAX", 3)


def bucket_of(server, **options):
    return S3Store(
        "bucket",
        endpoint=server.url,
        region="us-east-1",
        access_key_id="a",
        secret_access_key="b",
        client_options={"allow_http": True},
        **options,
    )


@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_memory_keeps_the_contract(check):
    check(ObjectStore(MemoryStore()))


@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_s3_keeps_the_contract(check, server):
    check(ObjectStore(bucket_of(server)))


def test_a_throttled_request_is_retried(server):
    store = ObjectStore(bucket_of(server))
    server.faults = ["throttled", "throttled"]
    store.create("a", b"content")
    assert server.objects == {"a": b"content"}
    assert not server.faults


def test_a_create_whose_response_was_lost_succeeds(server):
    store = ObjectStore(bucket_of(server))
    server.faults = ["unanswered"]
    store.create("a", b"mine")
    with pytest.raises(AlreadyExistsError):
        store.create("a", b"yours")


def test_an_error_is_one_line_and_names_the_object(server):
    server.faults = ["throttled"]
    store = ObjectStore(bucket_of(server, retry_config={"max_retries": 0}))
    with pytest.raises(StoreError, match=r"^cannot write S3Store\(.*bucket.*\)/a: .*503.*$"):
        store.create("a", b"")


def test_a_conflicting_put_is_retried(server, three_attempts):
    store = ObjectStore(bucket_of(server))
    server.faults = ["conflict"] * 5
    with pytest.raises(StoreError, match="3 attempts conflicted"):
        store.create("a", b"record")
    store.create("a", b"record")
    assert server.objects == {"a": b"record"}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_reset_connections_do_not_change_results(check, seed, server, monkeypatch):
    monkeypatch.setattr("laminar.storage.cloud.object_store.BACKOFF_S", (0, 0))
    monkeypatch.setattr("laminar.storage.cloud.object_store.ATTEMPTS_MAX", 40)
    server.resets = random.Random(seed).choices(["before", "after", None, None], k=30)
    check(ObjectStore(bucket_of(server, retry_config=NO_BACKOFF)))


def test_persistent_resets_are_reported(server, three_attempts):
    server.resets = ["before"] * 4
    with pytest.raises(StoreError, match=r"^cannot write .*/a: .*error sending request$"):
        ObjectStore(bucket_of(server)).create("a", b"")
    assert server.resets == ["before"]


def test_a_refused_connection_is_retried_by_obstore_alone(server, monkeypatch):
    pauses = []
    monkeypatch.setattr("laminar.storage.cloud.object_store.time.sleep", pauses.append)
    server.url = f"http://{free_addr()}"
    with pytest.raises(StoreError, match="after 10 retries"):
        ObjectStore(bucket_of(server, retry_config=NO_BACKOFF)).create("a", b"")
    assert not any(pauses)
