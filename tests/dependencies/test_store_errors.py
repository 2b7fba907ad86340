"""Laminar classifies the errors of object storage by the texts of its client libraries.

The server's responses are injected, but each text is written by the real library.
"""

import math
import socket
from datetime import timedelta

import pyarrow.fs as pafs
import pytest
from obstore.exceptions import BaseError

from laminar.io.library_errors import library_reason
from laminar.io.read.listing import remote_names
from laminar.io.read.sources import reason
from laminar.storage.cloud import clients
from laminar.storage.cloud.failures import Failure, by_words
from tests.storage import moto_server

pytestmark = moto_server.missing


@pytest.fixture(scope="module")
def server():
    with moto_server.MotoServer() as server, pytest.MonkeyPatch.context() as patch:
        server.environment(patch)
        yield server


def refuse_requests(server, status, code):
    body = f"<Error><Code>{code}</Code><Message>no</Message></Error>"
    server.refuse(math.inf, "", (f"{status} Refused", body.encode()))


def error_of_pyarrow():
    filesystem, path = clients.arrow_filesystem("s3://lake/table")
    with pytest.raises(OSError, match="lake") as caught:
        filesystem.get_file_info(pafs.FileSelector(path))
    return caught.value


def error_of_obstore():
    with pytest.raises((OSError, BaseError)) as caught:
        clients.open_obstore("s3://lake").get("file")
    return caught.value


def error_of_deltalake():
    deltalake = pytest.importorskip("deltalake")
    options = clients.delta_options("s3://lake/table")
    options["storage_options"]["max_retries"] = "0"
    with pytest.raises((OSError, deltalake.exceptions.DeltaError)) as caught:
        deltalake.DeltaTable(**options)
    return caught.value


with_each_library = pytest.mark.parametrize(
    "provoke_error", [error_of_pyarrow, error_of_obstore, error_of_deltalake]
)


@pytest.mark.slow
@with_each_library
@pytest.mark.parametrize(
    ("status", "code", "failure"),
    [
        (503, "SlowDown", Failure.BUSY),
        (503, "ServiceUnavailable", Failure.BUSY),
        (500, "InternalError", Failure.BUSY),
        (400, "RequestTimeout", Failure.BUSY),
        (400, "IncompleteBody", Failure.BUSY),
        (400, "BadDigest", Failure.BUSY),
        (409, "OperationAborted", Failure.BUSY),
        (503, "Throttling", Failure.BUSY),
        (502, "BadGateway", Failure.BUSY),
        (504, "GatewayTimeout", Failure.BUSY),
        (408, "Timeout", Failure.BUSY),
        (429, "TooManyRequests", Failure.BUSY),
        (403, "AccessDenied", Failure.REFUSED),
        (403, "InvalidAccessKeyId", Failure.REFUSED),
        (400, "ExpiredToken", Failure.REFUSED),
        (400, "InvalidToken", Failure.REFUSED),
        (400, "TokenRefreshRequired", Failure.REFUSED),
        (404, "NoSuchBucket", None),
    ],
)
def test_a_response_of_s3_is_classified(server, provoke_error, status, code, failure):
    refuse_requests(server, status, code)
    error = provoke_error()
    assert by_words(error) is failure, str(error)


def test_an_upload_that_is_gone_counts_as_a_lost_response(server):
    refuse_requests(server, 404, "NoSuchUpload")
    assert by_words(error_of_pyarrow()) is Failure.UNREACHABLE


@with_each_library
def test_a_closed_port_is_unreachable(server, provoke_error, monkeypatch):
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{not_listening.getsockname()[1]}")
        assert by_words(provoke_error()) is Failure.UNREACHABLE


@pytest.mark.parametrize(
    ("provoke_error", "status", "code", "explanation"),
    [
        (error_of_pyarrow, 403, "AccessDenied", "set AWS_PROFILE"),
        (error_of_pyarrow, 503, "SlowDown", "too busy"),
        (error_of_pyarrow, 503, "ServiceUnavailable", "too busy"),
        (error_of_pyarrow, 400, "AuthorizationHeaderMalformed", "set AWS_REGION"),
        (error_of_pyarrow, 301, "PermanentRedirect", "set AWS_REGION"),
        (error_of_obstore, 503, "SlowDown", "too busy"),
    ],
)
def test_a_response_of_s3_is_explained(server, provoke_error, status, code, explanation):
    refuse_requests(server, status, code)
    assert explanation in reason(provoke_error())


def test_a_folder_that_may_not_be_listed_has_no_names(server):
    refuse_requests(server, 403, "AccessDenied")
    assert remote_names("s3://lake/table", "lake") == []


def test_an_error_of_deltalake_becomes_one_plain_line(server):
    refuse_requests(server, 403, "AccessDenied")
    line = library_reason(error_of_deltalake())
    assert "403" in line
    assert line.replace("µs", "").isascii()  # the unit of a request that took under a millisecond
    assert line.isprintable()


@pytest.mark.parametrize("status", [408, 429, 500, 502, 503, 504])
@pytest.mark.slow
def test_a_transient_error_of_google_is_retried_and_shown_without_details(server, status):
    refuse_requests(server, status, "")
    filesystem = pafs.GcsFileSystem(
        anonymous=True,
        scheme="http",
        endpoint_override=server.url.removeprefix("http://"),
        retry_time_limit=timedelta(milliseconds=50),
    )
    with pytest.raises(OSError, match="google") as caught:
        filesystem.get_file_info("lake")
    assert by_words(caught.value) in (Failure.BUSY, Failure.UNREACHABLE)
    assert "{" not in reason(caught.value)


def error_of_azure(address):
    filesystem = pafs.AzureFileSystem(
        "account",
        account_key="a2V5",
        blob_storage_authority=address,
        dfs_storage_authority=address,
        blob_storage_scheme="http",
        dfs_storage_scheme="http",
    )
    with pytest.raises(OSError, match="Azure") as caught:
        filesystem.get_file_info("lake")
    return caught.value


@pytest.mark.slow  # the client's own retries cannot be turned off
def test_transient_errors_of_azure_are_classified(server):
    refuse_requests(server, 503, "ServerBusy")
    assert by_words(error_of_azure(server.url.removeprefix("http://"))) is Failure.BUSY
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        error = error_of_azure(f"127.0.0.1:{not_listening.getsockname()[1]}")
    assert by_words(error) is Failure.UNREACHABLE, str(error)
