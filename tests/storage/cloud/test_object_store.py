"""The object store, in memory and on an S3 server that injects faults."""

import pickle
import random
from datetime import timedelta

import cloudpickle
import pytest
from obstore.store import MemoryStore, S3Store

from laminar.errors import AlreadyExistsError, StoreError
from laminar.storage.cloud import retries
from laminar.storage.cloud.object_store import ObjectStore
from laminar.testing.storage import STORE_CHECKS
from tests.storage.fast_clock import FastClock
from tests.storage.s3_server import S3Server
from tests.wiring import free_addr

INSTANT = timedelta(milliseconds=1)
NO_BACKOFF = {"backoff": {"init_backoff": INSTANT, "max_backoff": 2 * INSTANT}}


@pytest.fixture
def server():
    with S3Server() as server:
        yield server


@pytest.fixture
def clock(monkeypatch):
    return FastClock(monkeypatch)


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


@pytest.mark.slow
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


def test_an_error_is_one_line_and_names_the_object(server, clock):
    server.faults = ["throttled"] * 200
    store = ObjectStore(bucket_of(server, retry_config={"max_retries": 0}))
    with pytest.raises(StoreError, match=r"^cannot write S3Store\(.*bucket.*\)/a: .*503.*$"):
        store.create("a", b"")


def test_a_conflicting_put_is_retried(server, clock):
    store = ObjectStore(bucket_of(server))
    server.faults = ["conflict"] * 135
    with pytest.raises(StoreError, match="conflicts with concurrent requests"):
        store.create("a", b"record")
    server.faults = ["conflict"] * 2
    store.create("a", b"record")
    assert server.objects == {"a": b"record"}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.slow
def test_reset_connections_do_not_change_results(check, seed, server, clock):
    server.resets = random.Random(seed).choices(["before", "after", None, None], k=30)
    store = ObjectStore(bucket_of(server, retry_config=NO_BACKOFF))
    store.names()
    check(store)


def test_a_copy_in_a_worker_knows_that_the_store_was_reached(server, clock):
    store = ObjectStore(bucket_of(server, retry_config={"max_retries": 0}))
    store.names()
    retries._services.clear()
    server.resets = ["before"] * 200
    with pytest.raises(StoreError, match=r"^cannot write .*/a: .*error sending request$"):
        pickle.loads(cloudpickle.dumps(store)).create("a", b"")
    assert clock.now >= 300


def test_a_wrong_address_fails_within_seconds(server, clock):
    server.url = f"http://{free_addr()}"
    with pytest.raises(StoreError, match="error sending request"):
        ObjectStore(bucket_of(server, retry_config=NO_BACKOFF)).create("a", b"")
    assert clock.now < 10
