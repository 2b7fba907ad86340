"""Invariant: any request of a job may fail, whole or in part, and the job still succeeds."""

import io
import re
from itertools import count, cycle
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.utils.config import Config

import laminar
from laminar import flow
from laminar.errors import LaminarError
from laminar.storage.cloud import retries
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.clients import iceberg_properties
from tests.iceberg_catalog import catalog
from tests.inputs.test_object_storage import DAYS, ROWS, TOTAL, lake, minio, pytestmark
from tests.storage.relay import CUT, LOST, RESET

__all__ = ["catalog", "lake", "minio", "pytestmark"]


def error(status, code):
    return status, f"<Error><Code>{code}</Code><Message>try again</Message></Error>".encode()


def within_success(request):
    """S3 can report these two failures after it has sent the status 200."""
    if request.method == "POST" and "uploadId" in request.target:
        return error("200 OK", "InternalError")
    if keys := re.findall(rb"<Key>.*?</Key>", request.body):
        failures = b"".join(b"<Error>%b<Code>InternalError</Code></Error>" % key for key in keys)
        return "200 OK", b"<DeleteResult>%b</DeleteResult>" % failures
    return "502 Bad Gateway", b"<html>from a proxy"


FAULTS = {
    "reset": RESET,
    "cut response": CUT,
    "lost response": LOST,
    "SlowDown": error("503 Slow Down", "SlowDown"),
    "InternalError": error("500 Internal Server Error", "InternalError"),
    "RequestTimeout": error("400 Bad Request", "RequestTimeout"),
    "429": ("429 Too Many Requests", b""),
    "within 200": within_success,
}


def answer(fault, request):
    return FAULTS[fault](request) if callable(FAULTS[fault]) else FAULTS[fault]


def failing_first(fault):
    """Each distinct request fails the first time. Names that a retry draws anew count as one."""

    def intercept(request):
        drawn = r"upload(Id|_id)=[^&]*|[0-9a-f]{8}-[0-9a-f-]{27}|snap-\d+"
        target = re.sub(drawn, "", request.target)
        key = request.method, target, request.headers.get("range")
        return answer(fault, request) if next(seen.setdefault(key, count())) == 0 else None

    seen = {}
    return intercept


class Jobs:
    """Each copies the lake's ids over an earlier output, or appends them to a table."""

    def __init__(self, lake, request):
        self.lake, self.root, self._request = lake, f"s3://{lake.bucket}", request
        self.folder = f"out-{lake.bucket}/"  # MinIO lists the uploads of all buckets together
        self.options = {"out": f"{self.root}/{self.folder}", "overwrite": True}
        self._context, self._appends = None, 0

    @property
    def context(self):
        if self._context is None:
            self._context = laminar.Context({"t": self.lake.uri}, workers=1)
            self._request.addfinalizer(self._context.close)
        return self._context

    def sql(self):
        self.context.sql("select id from t", **self.options)

    def map(self):
        self.context.map_partitions(lambda t: t, by="id", partitions=2, resume=True, **self.options)

    def shuffle(self):
        laminar.run_shuffle(self.lake.uri, by="id", partitions=2, workers=1, **self.options)

    def staging(self):
        script = "create or replace table c as select id from t, one; select id from c"
        one = {"one": pa.table({"x": [1]})}
        self.context.sql(script, one, staging=f"{self.root}/staging", **self.options)

    def delta(self):
        self._append(f"delta:{self.root}/table", f"{self.root}/table")

    def iceberg(self):
        if not self._appends:
            lake_catalog, patch = map(self._request.getfixturevalue, ("catalog", "monkeypatch"))
            patch.setenv("PYICEBERG_CATALOG__LAKE__S3__REGION", "us-east-1")
            patch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
            lake_catalog.properties |= iceberg_properties(self.root)
            lake_catalog.create_table("shop.t", pa.schema({"id": pa.int64()}), f"{self.root}/table")
        self._append("iceberg:lake.shop.t", "iceberg:lake.shop.t")

    def _append(self, table, name):
        out = f"{self.root}/table/{uuid4().hex}"
        self.context.sql("select 1 as id", out=out, table=table)
        self._appends, self._table = self._appends + 1, name

    def check(self):
        s3, where = self.lake.minio.s3, {"Bucket": self.lake.bucket}
        self.lake.relay.intercept = lambda _: None
        if self._appends:
            rows = self.context.sql("select sum(id) from u", {"u": self._table}).read_all()
            assert rows[0][0].as_py() == self._appends
            return
        marker, *keys = (
            entry["Key"] for entry in s3.list_objects_v2(Prefix=self.folder, **where)["Contents"]
        )
        files = (io.BytesIO(s3.get_object(Key=key, **where)["Body"].read()) for key in keys)
        ids = pa.concat_tables(map(pq.read_table, files))["id"].to_numpy()
        assert (marker, len(ids), ids.sum()) == (f"{self.folder}_SUCCESS", DAYS * ROWS, TOTAL)
        uploads = s3.list_multipart_uploads(**where).get("Uploads", ())
        assert not [upload for upload in uploads if upload["Key"].startswith(self.folder)]


@pytest.fixture
def jobs(lake, request, monkeypatch):
    monkeypatch.setattr(retries, "PAUSE_MAX_S", 0.01)
    return Jobs(lake, request)


KINDS = ("sql", "map", "shuffle", "staging", "delta", "iceberg")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "kind",
    [kind if kind == "sql" else pytest.param(kind, marks=pytest.mark.nightly) for kind in KINDS],
)
def test_each_request_fails_in_turn(jobs, kind):
    def intercept(request):
        return answer(fault, request) if next(numbers) == failing else None

    run, relay = getattr(jobs, kind), jobs.lake.relay
    for _ in range(2):
        relay.requests.clear()
        run()
    others = cycle(FAULTS)
    for failing in range(len(relay.requests)):  # noqa: B007
        for fault in {"lost response", next(others)}:  # noqa: B007
            numbers, relay.intercept = count(), intercept
            run()
            jobs.check()


@pytest.mark.sampled
@pytest.mark.parametrize("kind", KINDS)
def test_all_requests_fail_with_each_documented_error(jobs, kind):
    (run := getattr(jobs, kind))()
    for fault in FAULTS if kind in ("sql", "map", "delta") else ("lost response", "within 200"):
        jobs.lake.relay.intercept = failing_first(fault)
        run()
        jobs.check()


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["sql", "shuffle"])
@pytest.mark.parametrize("moment", ["first read", "upload"])
def test_a_new_worker_outlasts_an_outage_and_the_job_logs_it(jobs, kind, moment, caplog):
    def intercept(request):
        is_due = "partNumber" in request.target if moment == "upload" else snapshots[-1:] == [True]
        begun.extend([request] * is_due)
        return RESET if begun and "is busy or unreachable" not in caplog.text else None

    begun, snapshots, jobs.lake.relay.intercept = [], [], intercept
    jobs.options["on_progress"] = lambda snapshot: snapshots.append(snapshot.phase != "starting")
    getattr(jobs, kind)()
    jobs.check()
    assert "laminar.batch.events" in {record.name for record in caplog.records}


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["lost response", "SlowDown"])
def test_a_stream_writes_its_files_and_checkpoints(lake, fault):
    lake.relay.intercept, root = failing_first(fault), f"s3://{lake.bucket}"
    stream = flow.read(flow.files(lake.uri)).write(flow.parquet(f"{root}/out"))
    flow.run(stream, store=f"{root}/state", workers=1)
    lake.relay.intercept, lake.uri = lambda _: None, f"{root}/out"
    assert lake.total("DataFusion") == TOTAL


def test_a_listing_continues_after_a_failed_page(lake):
    bucket = open_bucket(lake.uri)
    bucket._client.meta.events.register(
        "provide-client-params.s3.ListObjectsV2", lambda params, **_: params.update(MaxKeys=1)
    )
    lake.relay.intercept = failing_first("reset")
    assert list(bucket.names()) == [f"day={day}/0.parquet" for day in range(DAYS)]


@pytest.mark.parametrize("kind", ["sql", "map", "shuffle"])
def test_a_wrong_key_is_not_retried_for_long(jobs, kind, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "nobody")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "nothing")
    with pytest.raises(LaminarError, match=r"access denied|unknown access key"):
        getattr(jobs, kind)()
    assert len(jobs.lake.relay.requests) < 20
