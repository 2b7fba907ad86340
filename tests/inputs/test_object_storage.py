"""One contract for DataFusion's scan and for Laminar's readers, on MinIO behind a relay."""

import io
import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from itertools import count
from threading import Lock
from types import SimpleNamespace
from uuid import uuid4

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from benchmarks.namespace import is_isolated
from laminar.errors import InputError
from laminar.storage.cloud import retries
from tests.interop.servers import requires
from tests.interop.test_minio import PASSWORD, STATIC, USER, minio
from tests.io.read.generated import read_as_job
from tests.query.workers import run
from tests.storage.aws_profiles import only_profile, sso_profile
from tests.storage.relay import CUT, RESET, Relay

__all__ = ["minio"]

pytestmark = [
    pytest.mark.interop,
    requires("minio", "minio-server"),
    pytest.mark.skipif(
        not is_isolated(), reason="NOT TESTED outside a network namespace: make test-interop"
    ),
]

DAYS, ROWS = 4, 40_000
TOTAL = sum(range(DAYS * ROWS))
ROLE = "arn:aws:iam::123456789012:role/lake"
SLOW_DOWN = "503 Slow Down", b"<Error><Code>SlowDown</Code></Error>"
EXPIRED = "400 Bad Request", b"<Error><Code>ExpiredToken</Code></Error>"
PATHS = ("DataFusion", "readers")


class Lake:
    """Four days of ids in ``uri``."""

    def __init__(self, minio, relay):
        self.minio, self.relay, self.bucket = minio, relay, uuid4().hex
        self.uri = f"s3://{self.bucket}/t"
        minio.s3.create_bucket(Bucket=self.bucket)
        for day in range(DAYS):
            self.put(day, day * ROWS)

    def put(self, day, first):
        options = {"compression": "none", "use_dictionary": False, "write_page_index": True}
        rows = pa.table({"id": np.arange(first, first + ROWS)})
        pq.write_table(rows, data := io.BytesIO(), row_group_size=ROWS // 2, **options)
        self.minio.s3.put_object(
            Bucket=self.bucket, Key=f"t/day={day}/0.parquet", Body=data.getvalue()
        )

    def total(self, path):
        """An input with a filter of its own goes through the readers."""
        where = {"t": "id >= 0"} if path == "readers" else None
        return run("select sum(id) from t", {"t": self.uri}, where=where).table[0][0].as_py()

    def temporary_keys(self, valid_s=3600):
        keys = self.minio.client("sts").assume_role(RoleArn=ROLE, RoleSessionName="test")[
            "Credentials"
        ]
        return keys | {"Expiration": datetime.now(UTC) + timedelta(seconds=valid_s)}


def as_document(keys):
    """As a credential process, a container's agent and an instance's service all give them."""
    expiration = keys["Expiration"].strftime("%Y-%m-%dT%H:%M:%SZ")
    more = {
        "Version": 1,
        "Code": "Success",
        "Token": keys["SessionToken"],
        "Expiration": expiration,
    }
    return "200 OK", json.dumps(keys | more).encode()


def reads_rows(request):
    """Whether it reads the second row group, which planning never does."""
    first, _, last = request.headers.get("range", "bytes=0-0").removeprefix("bytes=").partition("-")
    return bool(first) and int(first) <= 5 * ROWS <= int(last)


@pytest.fixture
def lake(minio, monkeypatch, tmp_path):
    with Relay(minio.address) as relay:
        only_profile(monkeypatch, tmp_path, f"endpoint_url = {relay.url}\n{STATIC}")
        yield Lake(minio, relay)


def test_the_contract_covers_both_paths(lake):
    for where, kind in ((None, "parquet"), ({"t": "id >= 0"}, "arrow")):
        plan = laminar.sql("select sum(id) from t", {"t": lake.uri}, where=where, explain=True)
        assert f"file_type={kind}" in plan


@pytest.mark.parametrize(
    "source", ["environment", "URI", "profile", "role", "process", "sso", "container", "instance"]
)
def test_driver_and_workers_use_each_source_of_credentials(lake, monkeypatch, tmp_path, source):
    keys, url, uri = lake.temporary_keys(), lake.relay.url, lake.uri
    (tmp_path / "keys").write_bytes((document := as_document(keys))[1])
    answers = {"/latest/api/token": ("200 OK", b"token"), "/container": document}
    roles = "/latest/meta-data/iam/security-credentials"
    answers |= {roles: ("200 OK", b"lake"), f"{roles}/lake": document}
    lake.relay.intercept = lambda request: answers.get(request.target.rstrip("/"))
    with ExitStack() as stack:
        profile = {
            "profile": STATIC,
            "role": f"role_arn = {ROLE}\nsource_profile = base\n[profile base]\n{STATIC}",
            "process": f"credential_process = cat {tmp_path}/keys\n",
            "sso": source == "sso" and stack.enter_context(sso_profile(tmp_path, keys)),
        }.get(source, "")
        only_profile(monkeypatch, tmp_path, f"endpoint_url = {url}\n{profile}")
        variables = {
            "environment": {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD},
            "container": {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/container"},
            "instance": {
                "AWS_EC2_METADATA_DISABLED": "false",
                "AWS_EC2_METADATA_SERVICE_ENDPOINT": url,
            },
        }.get(source, {})
        uri = uri.replace("//", f"//{USER}:{PASSWORD}@") if source == "URI" else uri
        # A new process, because the SDKs read some settings only once.
        command = ["sql", "select (select sum(id) from a) + sum(id) as total from b", "--json"]
        command += [f"--input=a={uri}", f"--input=b={uri}", "--where=b=id >= 0", "--workers=1"]
        done = subprocess.run(
            [sys.executable, "-m", "laminar.cli", *command],
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=False,
        )
    assert done.stdout == f'{{"total": {2 * TOTAL}}}\n', done.stderr


@pytest.mark.parametrize("path", PATHS)
def test_credentials_expire_during_a_scan(lake, monkeypatch, tmp_path, path):
    def renew():
        current[:] = [lake.temporary_keys(valid_s=60)]
        (tmp_path / "new").write_bytes(as_document(current[0])[1])
        (tmp_path / "new").rename(tmp_path / "keys")

    def intercept(request):
        with lock:
            if reads_rows(request) and next(reads) in (0, 3):
                renew()
            if request.headers["x-amz-security-token"] != current[0]["SessionToken"]:
                refused.append(request)
                return EXPIRED
        return None

    current, refused, reads, lock = [], [], count(), Lock()
    renew()
    profile = f"endpoint_url = {lake.relay.url}\ncredential_process = cat {tmp_path}/keys\n"
    only_profile(monkeypatch, tmp_path, profile)
    lake.relay.intercept = intercept
    assert lake.total(path) == TOTAL
    assert len(refused) >= 2


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("speed", [100, pytest.param(1, marks=pytest.mark.nightly)])
def test_two_minutes_of_throttling(lake, monkeypatch, caplog, path, speed):
    def intercept(request):
        started.extend([clock.monotonic()] * reads_rows(request))
        return SLOW_DOWN if started and clock.monotonic() < started[0] + 120 else None

    clock = SimpleNamespace(
        monotonic=lambda: time.monotonic() * speed, sleep=lambda s: time.sleep(s / speed)
    )
    monkeypatch.setattr(retries, "time", clock)
    started, lake.relay.intercept = [], intercept
    assert lake.total(path) == TOTAL
    assert "is busy or unreachable; trying for up to 300 s" in caplog.text


@pytest.mark.parametrize("path", PATHS)
def test_endless_throttling_is_an_error(lake, monkeypatch, path):
    monkeypatch.setattr(retries, "PATIENCE_S", 0.1)
    lake.relay.intercept = lambda request: SLOW_DOWN if reads_rows(request) else None
    with pytest.raises(InputError, match=r"day=\d/0\.parquet: .*the service is too busy"):
        lake.total(path)


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("fault", [RESET, CUT, ("500 Internal Server Error", b"")], ids=str)
def test_every_kind_of_request_fails_once(lake, path, fault):
    def intercept(request):
        key = request.method, request.target, request.headers.get("range")
        return fault if next(seen.setdefault(key, count())) == 0 else None

    seen, lake.relay.intercept = {}, intercept
    assert lake.total(path) == TOTAL


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_file_that_is_not_the_planned_one_is_an_error(lake, path, is_deleted):
    def intercept(request):
        if reads_rows(request) and "day%3D2" in request.target.replace("=", "%3D"):
            if is_deleted:
                lake.minio.s3.delete_object(Bucket=lake.bucket, Key="t/day=2/0.parquet")
            else:
                lake.put(2, 0)  # the size stays

    lake.relay.intercept = intercept
    with pytest.raises(InputError, match=r"day=2/0\.parquet: (changed since|became unreadable)"):
        lake.total(path)


def test_one_day_takes_the_requests_of_one_file(lake):
    found = run("select sum(id) from t where day = 1", {"t": lake.uri}).table[0][0].as_py()
    rows = read_as_job(lake.uri, where="day = 1")[1]
    assert found == sum(row["id"] for row in rows) == sum(range(ROWS, 2 * ROWS))
    assert len({it.target for it in lake.relay.requests if it.target.endswith(".parquet")}) == 1


def test_planning_reads_each_footer_once(lake):
    laminar.sql("select sum(id) from t where id > 5", {"t": lake.uri}, explain=True)
    reads = [it.target for it in lake.relay.requests if "range" in it.headers]
    assert len(reads) == len(set(reads)) == DAYS


def test_bloom_filters_hide_no_row(lake, tmp_path):
    rows = "select (range * 7919) % 500 as k, range as id from range(250000)"
    duckdb.sql(f"copy ({rows}) to '{tmp_path}/x.parquet'")
    offsets = duckdb.sql(
        f"select count(bloom_filter_offset) from parquet_metadata('{tmp_path}/x.parquet')"
    )
    assert offsets.fetchall()[0][0] > 1
    lake.minio.s3.put_object(
        Bucket=lake.bucket, Key="x.parquet", Body=(tmp_path / "x.parquet").read_bytes()
    )
    found = run("select count(id) from t where k = 7", {"t": f"s3://{lake.bucket}/x.parquet"})
    assert found.table[0][0].as_py() == 500
