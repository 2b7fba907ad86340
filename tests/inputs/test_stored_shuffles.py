"""Stored shuffle output on MinIO, Azurite and the Google emulator, with each request failing."""

import itertools
import json
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from uuid import uuid4

import pyarrow.parquet as pq
import pytest

import laminar
from laminar.shuffle.stored import upload
from laminar.storage.cloud import retries
from tests.inputs import clouds
from tests.interop.servers import requires
from tests.interop.test_minio import minio
from tests.shuffle.retained.nodes import table
from tests.storage.aws_profiles import only_profile
from tests.storage.relay import CUT, LOST, RESET, Relay

__all__ = ["minio"]

pytestmark = [*clouds.pytestmark, requires("minio", "minio-server")]

ROWS = table(60_000)
BUSY = "503 Service Unavailable", b"<Error><Code>SlowDown</Code></Error>"
INVALID = "405 Method Not Allowed", b"<Error><Code>MethodNotAllowed</Code></Error>"


class Amazon:
    """MinIO, with the manual's permissions for one prefix."""

    def __init__(self, server, relay):
        self._server, self.relay, self.bucket = server, relay, uuid4().hex
        server.s3.create_bucket(Bucket=self.bucket)

    def uri(self, path):
        return f"s3://{self.bucket}/{path}"

    def put(self, key, data):
        self._server.s3.put_object(Bucket=self.bucket, Key=key, Body=data)

    def names(self, prefix):
        page = self._server.s3.list_objects_v2(Bucket=self.bucket, Prefix=prefix)
        return [entry["Key"] for entry in page.get("Contents", ())]


@pytest.fixture
def amazon(minio, monkeypatch, tmp_path):
    monkeypatch.setattr(retries, "PAUSE_MAX_S", 0.01)
    with Relay(minio.address) as relay:
        lake = Amazon(minio, relay)
        profile = minio.limited_profile(lake.bucket, ["shuffle"]).replace(minio.url, relay.url)
        only_profile(monkeypatch, tmp_path, profile)
        yield lake


@pytest.fixture(params=["amazon", "google", "azure"])
def lake(request, monkeypatch):
    monkeypatch.setattr(upload, "OBJECT_BYTES", 100)
    return request.getfixturevalue(request.param)


def write(store, name="orders"):
    numbers = [number // 20_000 for number in range(len(ROWS))]
    return laminar.write_shuffle(name, ROWS, partition=numbers, partitions=3, store=store)


def read(output):
    return laminar.read_shuffle(pickle.loads(pickle.dumps(output))).read_all()


def fail_request(relay, number, fault):
    """Fail the request with this ``number``. The returned list then has that request."""
    counter, failed = itertools.count(), []

    def intercept(request):
        if request.target != "/token" and next(counter) == number:
            failed.append(request)
            return fault
        return None

    relay.intercept = intercept
    return failed


@pytest.mark.parametrize("fault", [BUSY, RESET, CUT, LOST], ids=["busy", "reset", "cut", "lost"])
def test_each_request_is_repeated_after_a_temporary_failure(lake, fault):
    store = lake.uri("shuffle")
    for number in itertools.count():
        failed = fail_request(lake.relay, number, fault)
        assert read(write(store)) == ROWS
        laminar.drop_shuffle("orders", store=store)
        assert not lake.names("shuffle")
        if not failed:
            break
    assert number >= 6


def test_a_permanent_failure_is_raised_and_affects_no_other_handle(lake):
    store = lake.uri("shuffle")
    kept = write(store)
    before = lake.names("shuffle")
    for number in range(len(before)):
        fail_request(lake.relay, number, INVALID)
        with pytest.raises(laminar.StoreError, match="cannot write"):
            write(store)
        assert lake.names("shuffle") == before
        fail_request(lake.relay, number, INVALID)
        with pytest.raises(laminar.StoreError, match="cannot read"):
            read(kept)
    assert read(kept) == ROWS


def test_the_statistics_count_the_requests_that_the_service_gets(lake):
    before = laminar.store_statistics()
    output = write(lake.uri("shuffle"))
    assert laminar.read_shuffle(output, 1).read_all() == ROWS.slice(20_000, 20_000)
    after = laminar.store_statistics()
    methods = [request.method for request in lake.relay.requests if request.target != "/token"]
    assert methods == ["PUT"] * (after.write_requests - before.write_requests) + ["GET"]
    assert after.read_requests - before.read_requests == 1


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_forked_processes_write_read_and_drop_after_their_parent_has(lake):
    store = lake.uri("shuffle")
    of_parent, truncated = write(store), write(store, "truncated")
    for name in lake.names("shuffle/laminar-shuffle-truncated"):
        lake.put(name, b"short")
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        of_child = pool.submit(write, store, "child").result()
        assert pool.submit(read, of_parent).result() == read(of_child) == ROWS
        pool.submit(laminar.drop_shuffle, "orders", store=store).result()
        for lost in (of_parent, truncated):
            assert pool.submit(read, lost).exception().outputs == [lost]
            with pytest.raises(laminar.OutputLostError):
                read(lost)
    laminar.drop_outputs([of_parent, of_child, truncated])
    assert not lake.names("shuffle")


@pytest.mark.fresh_processes
def test_a_job_survives_failing_requests_and_cleans_up(lake, tmp_path):
    counter = itertools.count()
    lake.relay.intercept = lambda _: BUSY if next(counter) % 3 == 1 else None
    pq.write_table(ROWS, tmp_path / "t.parquet")
    result = laminar.map_partitions(
        lambda t: t.read_all(),
        {"t": tmp_path / "t.parquet"},
        by="id",
        partitions=4,
        workers=1,
        shuffle_store=lake.uri("shuffle"),
    )
    assert result.read_all().sort_by("id").to_pylist() == ROWS.to_pylist()
    assert any(request.method == "PUT" for request in lake.relay.requests)
    assert not lake.names("shuffle")


def test_the_lifecycle_rule_of_the_guide_covers_only_shuffled_rows(minio, amazon):
    guide = (Path(__file__).parents[2] / "docs/guides/stored-output.md").read_text()
    rule = json.loads(guide.partition("```json")[2].partition("```")[0])
    minio.s3.put_bucket_lifecycle_configuration(Bucket=amazon.bucket, LifecycleConfiguration=rule)
    write(amazon.uri("shuffle"))
    amazon.put("shuffle/other.parquet", b"")
    expires = {
        name: "Expiration" in minio.s3.head_object(Bucket=amazon.bucket, Key=name)
        for name in amazon.names("shuffle")
    }
    assert expires.pop("shuffle/other.parquet") is False
    assert set(expires.values()) == {True}
