"""Invariant: a request fails for time only if it stalls, or is slower than any sane link."""

import pickle
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import cloudpickle
import pytest

from laminar.storage.cloud import azure_bucket, obstore_clients, retries
from laminar.storage.cloud.azure_account import azure_place
from laminar.storage.cloud.azure_blobs import Container
from laminar.storage.cloud.bucket_store import BucketStore
from laminar.storage.cloud.clients import open_obstore
from laminar.storage.cloud.object_store import ObjectStore
from laminar.storage.cloud.obstore_clients import azure_config, response_wait_s
from tests.storage.aws_profiles import only_profile

pytestmark = pytest.mark.slow

SILENCE_S = 0.3
LARGE = bytes(16 << 20)
"""More than the buffers of a connection hold."""

clouds = pytest.mark.parametrize("cloud", ["s3", "gs", "az"])


class Link(BaseHTTPRequestHandler):
    """Takes ``server.transfer_s`` for each body, and never answers the first ``server.hangs``."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.server.paths.append(self.path)
        time.sleep(self.server.transfer_s)
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(201 if "x-ms-version" in self.headers else 200, 0)

    def do_GET(self):
        self.server.paths.append(self.path)
        self.respond(200, 20)

    def respond(self, status, size):
        if len(self.server.paths) <= self.server.hangs:
            self.rfile.read()  # until the client gives up
            return
        self.send_response(status)
        self.send_header("Content-Length", str(size))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.end_headers()
        for _ in range(size):
            time.sleep(self.server.transfer_s / size)
            self.wfile.write(b"x")

    def log_message(self, *_):
        pass


@pytest.fixture
def server(monkeypatch, tmp_path):
    only_profile(monkeypatch, tmp_path, "")
    monkeypatch.setattr(obstore_clients, "SILENCE_S", SILENCE_S)
    monkeypatch.setattr(retries, "PATIENCE_S", 3)
    with ThreadingHTTPServer(("127.0.0.1", 0), Link) as server:
        server.paths, server.hangs, server.transfer_s = [], 0, 2 * SILENCE_S
        address = f"127.0.0.1:{server.server_port}"
        account = f"AccountName=a;AccountKey=a2V5;BlobEndpoint=http://{address}/a"
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", account)
        place, query = "lake/%C3%A9~%20%25", f"scheme=http&endpoint_override={address}"
        server.uris = {
            "s3": f"s3://key:secret@{place}?{query}",
            "gs": f"gs://anonymous@{place}?{query}",
            "az": f"az://{place}",
        }
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@clouds
@pytest.mark.parametrize("method", ["write", "create"])
def test_a_slow_upload_is_sent_once(server, cloud, method):
    store = pickle.loads(cloudpickle.dumps(ObjectStore(server.uris[cloud])))  # as in a worker
    getattr(store, method)("a", LARGE)
    (path,) = server.paths
    server.transfer_s = 0
    getattr(store, method)("a", b"small")
    assert server.paths[-1] == path  # both clients have the same folder


def test_a_slow_upload_of_a_file_to_azure_is_sent_once(server, tmp_path):
    (tmp_path / "file").write_bytes(LARGE)
    Container("lake", azure_config(azure_place("az://lake"))).put("a", tmp_path / "file")
    assert len(server.paths) == 1


def test_a_slow_upload_of_the_azure_sdk_is_sent_once(server, monkeypatch):
    monkeypatch.setattr(azure_bucket, "TIMEOUT_S", 1)
    server.transfer_s = 1.2
    BucketStore(server.uris["az"]).write("a", LARGE)
    assert len(server.paths) == 1


@pytest.mark.nightly
@clouds
def test_an_sdk_waits_longer_for_a_full_connection_than_ten_seconds(server, cloud, monkeypatch):
    monkeypatch.setattr(obstore_clients, "SILENCE_S", 30)
    server.transfer_s = 11
    BucketStore(server.uris[cloud]).write("a", LARGE)
    assert len(server.paths) == 1


@clouds
def test_a_slow_download_completes(server, cloud):
    assert ObjectStore(server.uris[cloud]).read("a").to_pybytes() == b"x" * 20


@pytest.mark.timeout(20)
@pytest.mark.parametrize(("method", "arguments"), [("write", [b"small"]), ("read", [])])
def test_a_small_request_that_hangs_is_repeated(server, method, arguments):
    server.hangs, server.transfer_s = 1, 0
    getattr(ObjectStore(server.uris["s3"]), method)("a", *arguments)
    assert len(server.paths) > 1


def test_an_upload_has_between_one_and_two_times_the_time_that_the_slowest_link_needs():
    assert response_wait_s(0) == response_wait_s(1_000_000) == 30
    for mebibytes in range(1, 5000):
        assert 30 * mebibytes < response_wait_s(mebibytes << 20) <= 60 * mebibytes


@pytest.mark.parametrize(("cloud", "service"), [("s3", "AWS"), ("gs", "GOOGLE"), ("az", "AZURE")])
def test_the_timeouts_leave_the_variables_of_obstore_in_effect(server, cloud, service, monkeypatch):
    monkeypatch.setenv(f"{service}_PROXY_URL", f"http://127.0.0.1:{server.server_port}")
    monkeypatch.setattr(obstore_clients, "SILENCE_S", 30)
    server.transfer_s = 0
    open_obstore(server.uris[cloud]).put("a", b"")
    assert server.paths[0].startswith("http://")  # as a proxy is asked
