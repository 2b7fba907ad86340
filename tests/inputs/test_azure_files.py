"""Invariant: obstore gives what Arrow gives. Streams store the sizes and times of listings."""

import errno
import io
import random
import re
import traceback
from urllib.parse import parse_qs, urlsplit

import pytest
from pyarrow.fs import AzureFileSystem, FileSelector, FileType

from laminar.errors import InputError
from laminar.io.read.listing import has_prefix, objects_below, remote_names
from laminar.io.write.uploads import upload
from laminar.storage.cloud import azure_blobs
from laminar.storage.cloud.azure_account import arrow_options, azure_place
from laminar.storage.cloud.clients import arrow_filesystem
from tests.inputs.clouds import pytestmark
from tests.storage.fast_clock import FastClock
from tests.storage.relay import RESET

__all__ = ["pytestmark"]

PARTS = ["a", "a b", "ü", "50%", "%41", "a+b", "a#b", "a?b", "[x]", "~'&<", "p=1", ".hidden"]
TIME = "<Last-Modified>Mon, 04 Jan 2021 00:00:00 GMT</Last-Modified>"


def described(infos):
    return sorted((it.path, it.type, it.is_file and (it.size, it.mtime_ns)) for it in infos)


@pytest.mark.parametrize("has_key", [False, True])
def test_generated_blobs_are_listed_and_deleted(azure, azure_service, has_key, monkeypatch):
    def in_small_pages(request):
        is_whole = "comp=list" in request.target and "maxresults" not in request.target
        return request._replace(target=f"{request.target}&maxresults=3") if is_whole else None

    if has_key:
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", azure_service.connection)
    azure.relay.intercept, rng = in_small_pages, random.Random(1)
    keys = {"/".join(["t", *rng.choices(PARTS, k=rng.randint(1, 3))]) + ".x" for _ in range(24)}
    for key in [*keys, "t.x"]:
        with (found := arrow_filesystem(azure.uri("t")))[0].open_output_stream(
            f"{azure.bucket}/{key}"
        ) as file:
            file.write(key.encode())
    assert all(azure.get(key) == key.encode() for key in keys)
    (ours, root), theirs = found, AzureFileSystem(**arrow_options(azure_place(azure.uri(""))))
    folders = {f"{azure.bucket}/{key}".rpartition("/")[0] for key in keys}
    for folder in [*folders, f"{root}/none", azure.bucket]:
        selector = FileSelector(folder, allow_not_found=True)
        assert described(ours.get_file_info(selector)) == described(theirs.get_file_info(selector))
    everything = FileSelector(root, recursive=True)
    files = [info for info in theirs.get_file_info(everything) if info.is_file]
    assert described(ours.get_file_info(everything)) == described(files)
    assert described(ours.get_file_info(info.path) for info in files) == described(files)
    assert {ours.get_file_info(folder).type for folder in folders} == {FileType.Directory}
    ours.delete_dir(root)
    assert ours.get_file_info(root).type == FileType.NotFound
    assert azure.names("") == ["t.x"]


@pytest.mark.parametrize("size", [0, 3, 4, 11])
def test_an_upload_appears_whole_or_not_at_all(azure, size, monkeypatch):
    class Failing(io.BytesIO):
        def read(self, size):
            if data := super().read(size):
                return data
            raise OSError(errno.EIO, "the disk has failed")

    monkeypatch.setattr(azure_blobs, "BLOCK_BYTES", 4)
    monkeypatch.setattr("laminar.io.write.uploads.COPY_BYTES", 2)
    upload(azure.uri("file"), io.BytesIO(data := bytes(range(size))))
    with pytest.raises(OSError, match="the disk has failed"):
        upload(azure.uri("file"), Failing(b"other content"))
    assert azure.get("file") == data


def test_the_folders_of_a_hierarchical_account_are_not_files(azure):
    def blob(name, kind):
        properties = f"{TIME}<ResourceType>{kind}</ResourceType><Content-Length>0</Content-Length>"
        properties += "<Content-Type />"
        return f"<Blob><Name>{name}</Name><Properties>{properties}</Properties></Blob>"

    def account(request):
        query = parse_qs(urlsplit(request.target).query)
        if request.method == "DELETE":
            return "202 Accepted", b""
        if request.method == "HEAD":
            kind = "directory" if "/t?" in request.target else "file"
            headers = f"x-ms-resource-type: {kind}\r\nETag: 1\r\nLast-Modified: {TIME[15:-16]}"
            return f"200 OK\r\n{headers}", b""
        if query["prefix"] == ["file/"]:
            return "409 Conflict", b""
        blobs = blob("t/d", "directory") + blob("t/d/e", "directory") + blob("t/d/f", "file")
        if "delimiter" in query:
            folder = "<BlobPrefix><Name>{}</Name></BlobPrefix>".format
            children = {"t/": folder("t/d/"), "t/d/": folder("t/d/e/") + blob("t/d/f", "file")}
            blobs = children.get(query["prefix"][0], "")
        return "200 OK", f"<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>".encode()

    azure.relay.intercept = account
    assert has_prefix(azure.uri("t"))
    assert [request.method for request in azure.relay.requests] == ["HEAD"]
    assert objects_below(azure.uri("t")) == {"d/f": (0, 1_609_718_400 * 10**9)}
    assert remote_names(azure.uri("t"), f"{azure.bucket}/file") == []
    files, path = arrow_filesystem(azure.uri("t"))
    files.delete_dir(path)
    deleted = [it.target for it in azure.relay.requests if it.method == "DELETE"]
    names = [re.search(f"{azure.bucket}/([^?]*)", target)[1] for target in deleted]
    assert names == ["t/d/e", "t/d/f", "t/d", "t"]


def test_the_placeholders_of_a_flat_account_are_not_files(azure):
    for key in ("t/d.parquet", "t/hadoop"):
        azure.put(key, b"", metadata={"hdi_isfolder": "true"})
    for key in ("t/", "t/slash/", "t/d.parquet/a.csv", "t/empty", "t/_SUCCESS"):
        azure.put(key, b"")
    assert objects_below(azure.uri("t")).keys() == {"d.parquet/a.csv", "empty", "_SUCCESS"}
    assert has_prefix(azure.uri("t/hadoop"))


@pytest.mark.parametrize("odd_key", ["t/a\tb", "t/a//b"])
def test_a_key_that_obstore_refuses_is_named(azure, odd_key):
    for key in (odd_key, "t/c"):
        azure.put(key, b"rows")
    with pytest.raises(InputError, match=r't/a.+b" has `//` or a control character: rename it'):
        objects_below(azure.uri("t"))


def test_the_placeholder_of_an_empty_folder_is_no_file_whatever_its_name(azure):
    for key, content in {"t/old.parquet/": b"", "t/v1.0/": b"", "t/empty.csv": b""}.items():
        azure.put(key, content)
    assert objects_below(azure.uri("t")).keys() == {"empty.csv"}


@pytest.mark.parametrize("response", [RESET, ("403 Forbidden", b""), ("302 Found", b"")])
@pytest.mark.parametrize("method", ["get_file_info", "delete_file", "delete_dir"])
def test_an_error_does_not_show_the_signature(azure, method, response):
    azure.relay.intercept = lambda request: response
    files, path = arrow_filesystem(azure.uri("t"))
    with pytest.raises(OSError, match=r"sending request|Azure Error|redirect") as caught:
        getattr(files, method)(path)
    signature = azure.connection("racwdl").partition("sig=")[2]
    shown = "".join(traceback.format_exception(caught.value))
    assert max(re.split("%..|/", signature), key=len) not in shown


@pytest.mark.parametrize("page", [b"", b"<html>Blocked</html>", b"<EnumerationResults><Blobs>"])
def test_another_page_is_not_an_empty_listing(azure, page, monkeypatch):
    FastClock(monkeypatch)
    azure.relay.intercept = lambda request: ("200 OK", page)
    with pytest.raises(InputError, match="not a listing"):
        objects_below(azure.uri("t"))


def test_a_missing_bucket_is_named(cloud, azure_service, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", azure_service.connection)
    for path in ("", "in"):
        with pytest.raises(InputError, match="the bucket does not exist"):
            has_prefix(cloud.uri(path).replace(cloud.bucket, "missing"))
