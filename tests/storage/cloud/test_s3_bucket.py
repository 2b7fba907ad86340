"""Uploads to S3 that one process makes and another one completes."""

import io
import socket
import time
from itertools import islice

import google.oauth2.credentials
import pytest

from laminar.errors import ConfigError, NotFoundError, StoreError
from laminar.storage.cloud.bucket import PART_BYTES, Upload, part_sizes
from laminar.storage.cloud.buckets import open_bucket
from tests.storage import moto_server

pytestmark = moto_server.missing


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server:
        yield server


@pytest.fixture
def bucket(service, monkeypatch, request):
    service.environment(monkeypatch)
    return open_bucket(f"s3://lake/{request.node.name}/")


def test_objects_are_written_listed_read_and_deleted(bucket):
    bucket.write("b", b"1")
    bucket.write("a/c", b"2")
    bucket.write("b", b"3")
    assert list(bucket.names()) == ["a/c", "b"]
    assert bucket.read("b") == b"3"
    bucket.delete(["b", "never there"])
    assert list(bucket.names()) == ["a/c"]
    with pytest.raises(NotFoundError, match=r"s3://lake/.*/b: "):
        bucket.read("b")
    with pytest.raises(StoreError) as caught:
        open_bucket("s3://none", known=True).read("b")
    assert not isinstance(caught.value, NotFoundError)


def test_an_upload_becomes_visible_when_another_client_completes_it(bucket, service):
    upload = bucket.begin("whole")
    content = b"x" * PART_BYTES, b"the rest"
    tags = [bucket.send(upload, i, io.BytesIO(part)) for i, part in enumerate(content, 1)]
    assert list(bucket.names()) == []
    assert list(bucket.uploads()) == [upload]
    other = open_bucket(str(bucket))
    other.complete(Upload(upload.name, upload.id), tags)
    service.refuse(1, "POST .*uploadId", moto_server.NO_UPLOAD)  # the first response was lost
    other.complete(upload, tags)
    assert service.refusals == 0
    assert bucket.read("whole") == b"".join(content)
    assert list(bucket.uploads()) == []


def test_an_aborted_upload_cannot_be_completed(bucket, service):
    upload = bucket.begin("gone")
    tag = bucket.send(upload, 1, io.BytesIO(b"x"))
    bucket.abort(upload)
    bucket.abort(upload)
    assert list(bucket.uploads()) == []
    service.refuse(1, "POST .*uploadId", moto_server.NO_UPLOAD)
    with pytest.raises(StoreError, match="the upload no longer exists"):
        bucket.complete(upload, [tag])
    assert list(bucket.names()) == []


def test_a_throttled_request_is_retried(bucket, service):
    upload = bucket.begin("slow")
    service.refuse(3, "PUT .*partNumber")
    tag = bucket.send(upload, 1, io.BytesIO(b"content"))
    assert service.refusals == 0
    bucket.complete(upload, [tag])
    assert bucket.read("slow") == b"content"


def test_the_uri_can_override_the_endpoint(service, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    host = service.url.removeprefix("http://")
    bucket = open_bucket(f"s3://key:secret@lake/there?endpoint_override={host}&scheme=http")
    bucket.write("a", b"")
    assert "there/a" in service.objects()
    assert "secret" not in str(bucket)


def test_google_accepts_s3_requests_with_a_bearer_token(service, monkeypatch, tmp_path):
    """According to its documentation; no such service is available to test against."""
    monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS", raising=False)
    monkeypatch.setenv("CLOUDSDK_CONFIG", str(tmp_path))
    credentials = google.oauth2.credentials.Credentials("a-token")
    monkeypatch.setattr("google.auth.default", lambda scopes: (credentials, "project"))
    bucket = open_bucket(f"gs://lake/there?endpoint_override={service.url[7:]}&scheme=http")
    upload = bucket.begin("google")
    bucket.complete(upload, [bucket.send(upload, 1, io.BytesIO(b"content"))])
    assert service.authorizations[-1] == "Bearer a-token"
    assert bucket.read("google") == b"content"
    bucket.delete(["google"])
    assert "google" not in bucket.names()
    with pytest.raises(NotFoundError):
        bucket.read("google")


@pytest.mark.slow
def test_open_errors_are_reported_in_one_line_within_seconds(service, monkeypatch, tmp_path):
    service.environment(monkeypatch)
    with pytest.raises(StoreError, match=r"^s3://other/x: there is no such bucket$"):
        open_bucket("s3://other/x")
    with pytest.raises(ConfigError, match="unsupported URI scheme for output"):
        open_bucket("hdfs://other/x")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setattr("laminar.storage.cloud.s3_bucket.FIRST_TIMEOUT_S", 0.1)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        started = time.monotonic()
        with pytest.raises(StoreError, match=r"no response from http://127.*AWS_ENDPOINT_URL$"):
            open_bucket("s3://lake/x")
        assert time.monotonic() - started < 10
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(StoreError, match="no credentials: set AWS_PROFILE"):
        open_bucket("s3://lake/x")


def test_part_sizes_allow_objects_of_400_gib():
    assert sum(islice(part_sizes("s3://lake/out"), 10_000)) > 400 << 30


def test_r2_gets_parts_of_equal_size():
    uri = "s3://lake/out?endpoint_override=account.eu.r2.cloudflarestorage.com"
    sizes = list(islice(part_sizes(uri), 10_000))
    assert len(set(sizes)) == 1
    assert sum(sizes) > 400 << 30
