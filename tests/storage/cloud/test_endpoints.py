"""Invariant: every client sends its requests to the endpoint that ``botocore`` chooses."""

import random
import re
import threading
from contextlib import ExitStack, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from laminar.errors import ConfigError
from laminar.io.commit.tables import load_table
from laminar.io.output_options import OutputOptions
from laminar.storage.cloud import clients
from laminar.storage.cloud.aws_session import new_session
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.buckets import open_bucket
from tests.iceberg_catalog import catalog
from tests.storage.aws_profiles import only_profile

__all__ = ["catalog"]

KEYS = "aws_access_key_id = a\naws_secret_access_key = b\n"
SOURCES = ("uri", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "services", "profile")
"""In order of precedence."""


def configure(patch, home, urls, more=""):
    text = KEYS + more + (f"endpoint_url = {urls['profile']}\n" if "profile" in urls else "")
    if "services" in urls:
        text += "services = own\n[services own]\nsts =\n  endpoint_url = http://127.0.0.1:1\n"
        text += f"s3 =\n  endpoint_url={urls['services']}\n"
    only_profile(patch, home, text)
    for name in urls.keys() & SOURCES[1:3]:
        patch.setenv(name, urls[name])


@pytest.mark.slow
def test_the_endpoint_is_that_of_botocore(tmp_path):
    rng = random.Random(1)
    for _ in range(24):
        urls = {it: f"http://127.0.0.1:{n}" for n, it in enumerate(SOURCES[1:], 1)}
        urls = {name: url for name, url in urls.items() if rng.random() < 0.5}
        ignoring = rng.choice(["", "", "True", "false"])
        with pytest.MonkeyPatch.context() as patch:
            more = f"ignore_configured_endpoint_urls = {ignoring}\n" if ignoring else ""
            configure(patch, tmp_path, urls, more)
            if value := rng.choice(["", "", "", "TRUE", "false"]):
                patch.setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", value)
            if rng.random() < 0.3:
                config = tmp_path / "config"
                config.write_text(config.read_text().replace("profile test", 'profile "my lake"'))
                patch.setenv(rng.choice(["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]), "my lake")
            theirs = new_session().create_client("s3").meta.endpoint_url  # sends no request
            ours = aws_settings("s3://lake").get(ENDPOINT, "" if urls else theirs)
            assert ours.replace(".us-east-1", "") == theirs, (urls, ignoring, value)


@pytest.fixture(scope="module")
def servers():
    """A server's URL for each source of settings, and the servers and regions of the requests."""
    urls, reached, regions = {}, set(), set()

    class Denying(BaseHTTPRequestHandler):
        def do_GET(self):
            reached.add(self.server.source)
            regions.update(re.findall(r"/\d{8}/([^/]+)/s3/", self.headers.get("Authorization", "")))
            self.send_error(403)

        def do_HEAD(self):
            self.do_GET()

        def log_message(self, *arguments):
            """Disable request logging."""

    with ExitStack() as stack:
        for source in SOURCES:
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Denying))
            server.source, urls[source] = source, f"http://127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        yield urls, reached, regions


def through_iceberg(uri):
    from pyiceberg.io import load_file_io

    load_file_io(clients.iceberg_properties(uri)).new_input("s3://lake/x").exists()


CLIENTS = {
    "botocore": open_bucket,
    "arrow": lambda uri: clients.arrow_filesystem(uri)[0].get_file_info("lake/x"),
    "obstore": lambda uri: clients.open_obstore(uri).get("x"),
    "deltalake": lambda uri: load_table(OutputOptions(table=f"delta:{uri}")),
    "pyiceberg": through_iceberg,
}


@pytest.mark.slow
@pytest.mark.parametrize("first", range(len(SOURCES)), ids=SOURCES)
def test_all_clients_reach_one_endpoint(first, servers, monkeypatch, tmp_path):
    urls, reached, _ = servers
    configure(monkeypatch, tmp_path, {name: urls[name] for name in SOURCES[first:]})
    query = "" if first else f"?scheme=http&endpoint_override={urls['uri'].removeprefix('http://')}"
    for name, request in CLIENTS.items():
        reached.clear()
        with suppress(Exception):  # each has its own error for the refusal
            request(f"s3://lake/x{query}")
        if (name, first) == ("obstore", 0):
            with pytest.raises(ConfigError, match="obstore would use AWS_ENDPOINT_URL_S3"):
                request(f"s3://lake/x{query}")
        else:
            assert reached == {SOURCES[first]}, name


def test_an_iceberg_catalog_reads_metadata_from_the_profile_endpoint(
    servers, catalog, monkeypatch, tmp_path
):
    urls, reached, _ = servers
    configure(monkeypatch, tmp_path, {name: urls[name] for name in SOURCES[3:]})
    reached.clear()
    with pytest.raises(OSError, match="ACCESS_DENIED"):
        clients.with_profile_endpoint(catalog).register_table("shop.t", "s3://lake/1.metadata.json")
    assert reached == {"services"}


@pytest.mark.slow
@pytest.mark.parametrize("first", range(4), ids=["uri", "variable", "default", "profile"])
def test_all_clients_sign_for_one_region(first, servers, monkeypatch, tmp_path):
    urls, _, regions = servers
    wanted = ["eu-west-3", "auto", "eu-west-2", "us-east-1"]
    configure(monkeypatch, tmp_path, {"profile": urls["profile"]})
    for number, name in enumerate(["AWS_REGION", "AWS_DEFAULT_REGION"], 1):
        monkeypatch.delenv(name, raising=False)
        if number >= first:
            monkeypatch.setenv(name, wanted[number])
    uri = "s3://lake/x?" + ("" if first else f"region={wanted[0]}")
    with_option = partial(CLIENTS["arrow"], f"{uri}&allow_bucket_creation=false".replace("?&", "?"))
    requests = {name: partial(request, uri.rstrip("?")) for name, request in CLIENTS.items()}
    for name, request in (requests | {"arrow with an option": with_option}).items():
        regions.clear()
        with suppress(Exception):  # each has its own error for the refusal
            request()
        assert regions == {wanted[first]}, name


@pytest.mark.slow
def test_the_region_of_r2_does_not_apply_to_aws(monkeypatch, tmp_path):
    configure(monkeypatch, tmp_path, {})
    monkeypatch.delenv("AWS_DEFAULT_REGION", raising=False)
    for variable, region in {"auto": "us-east-1", "eu-west-2": "eu-west-2"}.items():
        monkeypatch.setenv("AWS_REGION", variable)
        client = open_bucket("s3://lake/x", known=True)._client  # sends no request
        assert client.meta.region_name == region
