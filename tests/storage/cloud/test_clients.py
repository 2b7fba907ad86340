"""Every client library gets the same settings."""

import json
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from laminar.errors import StoreError
from laminar.storage.cloud.azure_account import arrow_options, azure_place
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.clients import delta_options, iceberg_properties, open_obstore
from laminar.storage.cloud.conditional_reads import conditional_object
from laminar.storage.cloud.object_store import ObjectStore
from tests.storage import azurite
from tests.storage.aws_profiles import only_profile
from tests.storage.fast_clock import FastClock
from tests.storage.s3_server import S3Server


@pytest.mark.parametrize(
    ("uri", "suffix"),
    [
        ("az://lake/x", ";EndpointSuffix=core.chinacloudapi.cn"),
        ("abfss://lake@acme.dfs.core.chinacloudapi.cn/x", ""),
        ("az://lake/x", ";BlobEndpoint=https://acme.blob.core.chinacloudapi.cn/"),
    ],
)
def test_azure_endpoint_suffix(uri, suffix, monkeypatch):
    monkeypatch.setenv(
        "AZURE_STORAGE_CONNECTION_STRING", f"AccountName=acme;AccountKey=a2V5{suffix}"
    )
    endpoint = "https://acme.blob.core.chinacloudapi.cn"
    assert azure_place(uri).endpoint == endpoint
    assert open_obstore(uri).config["endpoint"] == endpoint
    assert open_obstore(uri).prefix == "x"
    assert delta_options(uri)["storage_options"]["azure_storage_endpoint"] == endpoint
    assert arrow_options(azure_place(uri))["dfs_storage_authority"] == ".dfs.core.chinacloudapi.cn"
    assert iceberg_properties(uri)["adls.blob-storage-authority"] == ".blob.core.chinacloudapi.cn"


@pytest.mark.slow
@azurite.missing
def test_checkpoints_use_the_azure_connection_string(monkeypatch):
    with azurite.Azurite() as service:
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", service.connection)
        ObjectStore("az://lake/state").create("a", b"record")
        assert open_bucket("az://lake").read("state/a") == b"record"


def test_azure_retries_for_five_minutes(monkeypatch):
    class Busy(BaseHTTPRequestHandler):
        def do_DELETE(self):
            self.send_error(503)

    clock = FastClock(monkeypatch)
    with HTTPServer(("127.0.0.1", 0), Busy) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv(
            "AZURE_STORAGE_CONNECTION_STRING",
            f"AccountName=a;AccountKey=a2V5;BlobEndpoint=http://127.0.0.1:{server.server_port}/a",
        )
        with pytest.raises(StoreError, match="Service Unavailable"):
            open_bucket("az://lake", known=True).delete(["a"])
        server.shutdown()
    assert 300 <= clock.now <= 306


def test_expiring_credentials_are_refreshed(monkeypatch, tmp_path):
    only_profile(monkeypatch, tmp_path, f"credential_process = cat {tmp_path}/keys")
    soon = (datetime.now(UTC) + timedelta(minutes=5)).isoformat()
    for key in ("first", "second"):
        keys = {"Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "Expiration": soon}
        (tmp_path / "keys").write_text(json.dumps(keys))
        assert iceberg_properties("s3a://lake/x")["s3.access-key-id"] == key


@pytest.mark.parametrize("source", ["profile", "process", "variables", "botocore"])
def test_reads_are_signed_with_the_key_that_the_sdk_finds(source, monkeypatch, tmp_path):
    keys = "aws_access_key_id = KEY\naws_secret_access_key = s\n"
    (tmp_path / "keys").write_text('{"Version": 1, "AccessKeyId": "KEY", "SecretAccessKey": "s"}')
    profiles = {"profile": keys, "process": f"credential_process = cat {tmp_path}/keys"}
    only_profile(monkeypatch, tmp_path, profiles.get(source, ""))
    if source == "variables":
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "KEY")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
    if source == "botocore":  # like the role of a machine, this is in no profile
        (tmp_path / ".boto").write_text(f"[Credentials]\n{keys}")
    with S3Server() as server:
        uri = f"s3://lake/x?scheme=http&endpoint_override=127.0.0.1:{server.server_port}"
        assert not list(conditional_object(uri).below())
    assert [signature.split("=")[1].split("/")[0] for signature in server.signatures] == ["KEY"]


@pytest.mark.parametrize(
    ("address", "is_conditional"),
    [
        ("key:secret@lake/x?region=eu-west-1", True),
        ("key:secret@lake/x?region=cn-north-1", False),
        ("key:secret@lake/x?region=cn-north-1&endpoint_override=127.0.0.1:1", True),
        ("key:secret@lake--usw2-az1--x-s3/x?region=us-west-2", False),
        ("key:secret@lake/a//b?region=eu-west-1", False),
        ("public/x?region=eu-west-1", False),
    ],
)
def test_arrow_reads_what_obstore_cannot(address, is_conditional, monkeypatch, tmp_path):
    only_profile(monkeypatch, tmp_path, "")
    assert (conditional_object(f"s3://{address}") is not None) is is_conditional


def test_a_failing_profile_is_named(monkeypatch, tmp_path):
    only_profile(monkeypatch, tmp_path, "credential_process = false")
    with pytest.raises(StoreError, match=r"AWS profile 'test'.*aws sso login"):
        ObjectStore("s3://lake/state")


def test_iceberg_gets_a_region_for_another_service(monkeypatch, tmp_path):
    only_profile(monkeypatch, tmp_path, "")
    (tmp_path / "config").write_text("[profile test]\nendpoint_url = http://127.0.0.1:1\n")
    assert iceberg_properties("s3://lake/x")["s3.region"] == "us-east-1"


def test_google_tables_and_checkpoints_get_the_endpoint_of_the_uri():
    uri, endpoint = "gcs://anonymous@lake/x?endpoint_override=127.0.0.1:1", "https://127.0.0.1:1"
    assert open_obstore(uri).config["base_url"] == endpoint
    assert delta_options(uri)["storage_options"]["google_base_url"] == endpoint
    assert iceberg_properties(uri) == {"gcs.service.host": endpoint}
