"""Google and Azure have the conditional reader of S3, with the tags that Arrow reported."""

import gzip
import json
import random
import subprocess
import sys

import pytest

import laminar
from laminar.errors import InputError
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.listing import has_prefix, list_uri
from laminar.storage.cloud import conditional_reads
from laminar.storage.cloud.conditional_reads import conditional_object
from tests.inputs.clouds import Google, parquet, pytestmark
from tests.query.workers import run

__all__ = ["pytestmark"]

PRINT_ARROW_TAGS = """
import sys
from laminar.storage.cloud.clients import arrow_filesystem
for filesystem, path in map(arrow_filesystem, sys.argv[1:]):
    metadata = filesystem.open_input_file(path).metadata()
    print((metadata.get("etag") or metadata["ETag"]).decode().strip('"'))
"""


@pytest.fixture(params=["obstore", "Arrow"])
def client(request, monkeypatch):
    if request.param == "Arrow":
        monkeypatch.setattr(conditional_reads, "claim_obstore", lambda: False)
    return request.param


def total(uri):
    return run("select sum(id) from t", {"t": uri}, workers=1).table[0][0].as_py()


def test_a_scan_reads_only_ranges_and_a_known_file_takes_one_request(cloud):
    def requests():
        cloud.relay.requests.clear()
        assert context.sql("select sum(id) from t").read_all()[0][0].as_py() == 45
        return [
            request
            for request in cloud.relay.requests
            if ".parquet" in request.target.replace("%2E", ".")
        ]

    for number in range(10):
        wide = random.Random(number).randbytes(1_500_000)
        cloud.put(f"t/{number}.parquet", parquet(id=[number], wide=[wide]))
    with laminar.Context({"t": cloud.uri("t")}, workers=1) as context:
        first, second = requests(), requests()
    ranges = [request.headers["range"] for request in first if "range" in request.headers]
    assert len(ranges) <= 44
    assert len(first) - len(ranges) <= 12  # for metadata
    assert not any(wanted.endswith("-") for wanted in ranges)
    assert all("range" in request.headers for request in first if "alt=media" in request.target)
    assert ["range" in request.headers for request in second] == [True] * 10


def test_fingerprints_are_those_that_releases_stored(cloud):
    objects = {"t/full": b"abc", "t/_SUCCESS": b""}
    for key, data in objects.items():
        cloud.put(key, data)
    command = [sys.executable, "-c", PRINT_ARROW_TAGS, *map(cloud.uri, objects)]
    tags = subprocess.check_output(command, text=True).split()
    for (key, data), tag in zip(objects.items(), tags, strict=True):
        uri, path = cloud.uri(key), f"{cloud.bucket}/{key}"
        assert conditional_object(uri) is not None
        for needs_tail in (False, True):
            opened = InputFile(uri, needs_tail=needs_tail)
            assert (opened.fingerprint(), opened.tail) == (f"{len(data)} tag {tag}", data)
        assert list_uri(cloud.uri("t"), "t")[1].tags[path] == tag


@pytest.mark.parametrize("replacement", [b"ABCDEF", b"A", b"ABCDEFGH"])
def test_a_replaced_object_is_not_read(cloud, replacement):
    cloud.put("file", b"abcdef")
    opened = InputFile(cloud.uri("file")).remote
    assert opened.read_at(2, 0) == b"ab"
    cloud.put("file", replacement)
    with pytest.raises(InputError, match="changed since"):
        opened.read_at(2, 3)
    with pytest.raises(FileNotFoundError):
        InputFile(cloud.uri("missing"), needs_tail=True)


def test_odd_keys_are_read_also_from_the_root(cloud, client):
    if isinstance(cloud, Google):
        cloud.bypass_relay()
    names = ["a b", "ü", "50%", "%41", "a+b", "a#b", "a?b", "[x]", "~'&", "d.parquet/e"]
    for number, name in enumerate(names):
        cloud.put(f"odd/{name}.parquet", parquet(id=[1 << number]))
    assert has_prefix(cloud.uri(""))
    assert total(cloud.uri("")) == total(cloud.uri("odd")) == (1 << len(names)) - 1


def test_an_emulator_without_the_xml_api_of_google_is_explained(google):
    def intercept(request):
        return None if request.target.startswith(("/storage/", "/token")) else ("404 No", b"")

    google.put("file", b"rows")
    google.relay.intercept = intercept
    with pytest.raises(OSError, match="set CLOUD_STORAGE_EMULATOR_ENDPOINT=http://127"):
        InputFile(google.uri("file")).last(1)


def test_google_may_change_the_format_of_its_tags(google):
    google.gateway.tag = "opaque-{}".format
    test_a_replaced_object_is_not_read(google, b"ABCDEF")


def test_an_earlier_generation_from_a_cache_is_not_used(google):
    def cache(request):
        if request.headers.get("range") == "bytes=0-2":
            return responses.setdefault(request.target, google.gateway.intercept(request))
        return None

    responses, google.relay.intercept = {}, cache
    for data in (b"old", b"new"):
        google.put("file", data)
        assert InputFile(google.uri("file")).tail == data


def test_a_listing_of_google_has_all_pages(google):
    def paged(request):
        page = {"items": [{"name": "t/", "size": "0"}], "nextPageToken": "t/"}
        return None if "pageToken" in request.target else ("200 OK", json.dumps(page).encode())

    google.put("t/a", b"a")
    assert conditional_object(google.uri("t/a")).version().size == 1  # gets a token
    google.relay.intercept = paged
    assert list(dict(conditional_object(google.uri("t")).below())) == [f"{google.bucket}/t/a"]


def test_an_object_that_google_decompresses_is_not_truncated(google, client):
    google.bypass_relay()
    google.put("t/0.csv", gzip.compress(b"id\n" + b"1\n" * 1000), contentEncoding="gzip")
    remedy = "Content-Encoding: gzip: upload it" if client == "obstore" else ""
    with pytest.raises(InputError, match=rf"0\.csv.*{remedy}"):
        total(google.uri("t"))


def test_variables_of_other_tools_do_not_redirect_a_read(cloud, monkeypatch):
    for name in ("GOOGLE_BUCKET", "AZURE_CONTAINER_NAME", "AZURE_STORAGE_ACCOUNT_NAME"):
        monkeypatch.setenv(name, "other")
    for name in ("GOOGLE_BASE_URL", "AZURE_ENDPOINT"):
        monkeypatch.setenv(name, f"{cloud.relay.url}/other")
    monkeypatch.setenv("AZURE_STORAGE_ACCESS_KEY", "b3RoZXI=")
    monkeypatch.setenv("AZURE_SKIP_SIGNATURE", "true")
    cloud.put("file", b"rows")
    assert conditional_object(cloud.uri("file")) is not None
    assert InputFile(cloud.uri("file")).tail == b"rows"
    assert not any("/other" in request.target for request in cloud.relay.requests)
