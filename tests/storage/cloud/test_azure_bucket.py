"""Uploads to Azure that one process makes and another one completes."""

import io

import pytest

from laminar.errors import ConfigError, NotFoundError, StoreError
from laminar.storage.cloud.azure_account import azure_place
from laminar.storage.cloud.buckets import open_bucket
from tests.storage import azurite


@pytest.fixture(scope="module")
def service():
    with azurite.Azurite() as server:
        yield server


@pytest.fixture
def lake(service, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", service.connection)
    return "az://lake"


@azurite.missing
@pytest.mark.slow
def test_an_upload_becomes_visible_when_another_client_completes_it(lake):
    bucket = open_bucket(f"{lake}/a")
    upload = bucket.begin("whole")
    tags = [bucket.send(upload, i, io.BytesIO(part)) for i, part in enumerate([b"x", b"y"], 1)]
    assert list(bucket.names()) == []
    assert list(bucket.uploads()) == [upload]
    for _ in range(2):  # the first response may have been lost
        open_bucket(f"{lake}/a", known=True).complete(upload, tags)
    assert bucket.read("whole") == b"xy"
    assert list(bucket.uploads()) == []
    bucket.write("b", b"")
    assert list(bucket.names()) == ["b", "whole"]
    bucket.delete(["whole", "never there"])
    assert list(bucket.names()) == ["b"]
    with pytest.raises(NotFoundError, match="az://lake/a/whole"):
        bucket.read("whole")
    with pytest.raises(StoreError) as caught:
        open_bucket("az://none", known=True).read("b")
    assert not isinstance(caught.value, NotFoundError)
    with pytest.raises(StoreError, match=r"^az://none: .*not exist"):
        open_bucket("az://none")


@azurite.missing
@pytest.mark.slow
def test_a_revoked_upload_cannot_be_completed(lake):
    """Azure cannot abort an upload, so this is what fences a paused commit."""
    bucket = open_bucket(f"{lake}/fenced")
    upload = bucket.begin("late")
    tag = bucket.send(upload, 1, io.BytesIO(b"x"))
    bucket.revoke(upload)
    bucket.delete(["late"])
    with pytest.raises(StoreError):
        bucket.complete(upload, [tag])
    assert list(bucket.names()) == []


def test_the_account_comes_from_the_uri_or_azure_variables(monkeypatch):
    for name in ("CONNECTION_STRING", "ACCOUNT", "ACCOUNT_NAME", "KEY", "ACCOUNT_KEY"):
        monkeypatch.delenv(f"AZURE_STORAGE_{name}", raising=False)
    with pytest.raises(ConfigError, match="names no storage account"):
        azure_place("az://lake/x")
    place = azure_place("abfss://lake@mine.dfs.core.windows.net/x/y%20z/")
    assert (place.account, place.container, place.path) == ("mine", "lake", "x/y z")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "mine")
    monkeypatch.setenv("AZURE_STORAGE_KEY", "secret")
    place = azure_place("az://lake/x")
    assert (place.account, place.container, place.key) == ("mine", "lake", "secret")
    assert "secret" not in repr(place)
