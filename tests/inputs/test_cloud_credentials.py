"""Credentials that work for files work for Delta and checkpoints, or the error says what to set."""

import json
import os
import pickle
import re
import subprocess
import sys
import time
from itertools import count

import cloudpickle
import deltalake
import pyarrow as pa
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from laminar.errors import LaminarError
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.listing import objects_below
from laminar.io.read.tables.opening import open_version
from laminar.io.write.staged_folder import StagedFolder
from laminar.storage.cloud import azure_account, pooled_http
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.clients import delta_options, is_azure_account
from laminar.storage.cloud.object_store import ObjectStore
from tests import no_metadata
from tests.inputs.clouds import pytestmark
from tests.inputs.test_cloud_faults import FAULT_NAMES
from tests.inputs.test_store_faults import FAULTS, error
from tests.storage import azurite
from tests.storage.fast_clock import FastClock

__all__ = ["pytestmark"]

FIRST_PATIENCE = "laminar.storage.cloud.retries.FIRST_PATIENCE_S"
COPY_FILE = """
import sys
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.object_store import ObjectStore
ObjectStore(sys.argv[1]).create("copy", open_bucket(sys.argv[1]).read("file"))
"""


def checkpoint(cloud):
    store = pickle.loads(cloudpickle.dumps(ObjectStore(cloud.uri("state"))))  # as in a worker
    store.create("record", b"saved")
    assert cloud.get("state/record") == b"saved"


def output(cloud):
    open_bucket(cloud.uri("out")).write("file", b"written")
    assert cloud.get("out/file") == b"written"


def scan(cloud):
    cloud.put("t/file", b"rows")
    assert InputFile(cloud.uri("t/file")).tail == b"rows"


def listing(cloud):
    cloud.put("t/file", b"rows")
    assert list(objects_below(cloud.uri("t"))) == ["file"]


def staging(cloud):
    folder = StagedFolder(cloud.uri("staged"))
    folder.replace("file", b"rows")
    assert folder.names() == ["file"]
    folder.delete(["file", "missing"])
    assert not cloud.names("staged")


def table(cloud):
    return open_version("Delta", cloud.uri("table"))


def append(cloud):
    uri, options = delta_options(cloud.uri("table")).values()
    deltalake.write_deltalake(uri, pa.table({"id": [1]}), mode="append", storage_options=options)


@pytest.mark.parametrize("use", [checkpoint, output, scan, listing])
def test_a_revoked_token_is_renewed_through_an_outage_of_its_issuer(google, use, monkeypatch):
    def intercept(request):
        return FAULTS[fault] if request.target == "/token" and next(attempts) < failures else None

    FastClock(monkeypatch)
    use(google)
    failures = 1 if use is listing else 10  # Arrow's own pauses are real
    for fault in FAULT_NAMES[:1] if use is listing else FAULT_NAMES:  # noqa: B007
        google.gateway.tokens.clear()
        attempts, google.relay.intercept = count(), intercept
        use(google)


def test_the_clients_of_a_process_share_one_token(google):
    for use in (checkpoint, output, scan):
        use(google)
    assert len(google.gateway.tokens) == 1


def test_a_login_of_gcloud_is_found_in_its_configuration_folder(google, monkeypatch, tmp_path):
    def redirected(url, **request):
        return send(
            url if url.startswith(google.relay.url) else f"{google.relay.url}/token", **request
        )

    send, file = pooled_http.send, tmp_path / "application_default_credentials.json"
    login = dict.fromkeys(("client_id", "client_secret", "refresh_token"), "dummy")
    file.write_text(json.dumps(login | {"type": "authorized_user"}))
    monkeypatch.setattr(pooled_http, "send", redirected)
    monkeypatch.delattr("subprocess.Popen")  # gcloud takes a second to start
    monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS")
    monkeypatch.setenv("CLOUDSDK_CONFIG", str(tmp_path))
    for use in (checkpoint, output, scan):
        use(google)
    assert str(file) in delta_options(google.uri("table"))["storage_options"].values()


def test_the_account_of_the_machine_outlasts_a_failed_request(google, monkeypatch):
    def metadata_service(request):
        if "computeMetadata" not in request.target and request.target != "/":
            return None
        if "/token" not in request.target:
            status = "200 OK\r\nMetadata-Flavor: Google\r\nContent-Type: application/json"
            return status, b'{"email": "job@example.com", "scopes": []}'
        return FAULTS["SlowDown"] if next(attempts) % 3 < 2 else request._replace(target="/token")

    attempts, google.relay.intercept = count(), metadata_service
    google.put("file", b"rows")
    for name in ("GOOGLE_APPLICATION_CREDENTIALS", "NO_GCE_CHECK"):
        monkeypatch.delenv(name)
    for name in ("GCE_METADATA_HOST", "GCE_METADATA_IP", "GCE_METADATA_ROOT"):
        monkeypatch.setenv(name, google.relay.url.removeprefix("http://"))
    # google-auth reads these variables when it is imported.
    subprocess.run([sys.executable, "-c", COPY_FILE, google.uri("")], check=True)
    assert google.get("copy") == b"rows"


@pytest.mark.parametrize("status", ["200 OK", "403 Forbidden", "503 Service Unavailable"])
@pytest.mark.parametrize("is_named", [True, False])
def test_a_service_account_needs_no_issuer(google, status, is_named, monkeypatch, tmp_path):
    def intercept(request):
        if request.target == "/token":
            return status, b"<html>Blocked</html>"
        token = request.headers["authorization"].removeprefix("Bearer ")
        if token.count(".") == 2:  # self-signed
            google.gateway.tokens.add(token)
        return None

    key = rsa.generate_private_key(65537, 2048)
    account = {
        "type": "service_account",
        "project_id": "lake",
        "client_email": "job@example.com",
        "private_key_id": "1",
        "private_key": key.private_bytes(
            Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
        ).decode(),
        "token_uri": f"{google.relay.url}/token",
    }
    folder = tmp_path / ("keys" if is_named else ".config/gcloud")
    folder.mkdir(parents=True)
    (file := folder / "application_default_credentials.json").write_text(json.dumps(account))
    monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS")
    if is_named:
        monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(file))
    google.relay.intercept = intercept
    checkpoint(google)
    scan(google)
    output(google)


@pytest.mark.parametrize("value", ["true", "True", "1", "yes", "ON"])
def test_the_libraries_choose_the_account_of_an_emulator(value, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_USE_EMULATOR", value)
    assert not is_azure_account("az://lake/table")


def test_anonymous_access_asks_for_no_token(google):
    google.gateway.is_public = True
    for use in (checkpoint, output, scan, append, table):
        use(google)
    assert not google.gateway.tokens


def test_delta_names_a_remedy_for_federated_credentials(google, monkeypatch, tmp_path):
    with pytest.raises(LaminarError, match=r"federated.*set GOOGLE_SERVICE_ACCOUNT"):
        table(google)
    key = dict.fromkeys(("client_email", "private_key", "private_key_id"), "")
    (tmp_path / "key").write_text(json.dumps(key | {"disable_oauth": True}))
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT", str(tmp_path / "key"))
    google.gateway.is_public = True
    for use in (append, table, checkpoint):
        use(google)


@pytest.mark.parametrize("use", [checkpoint, output, table])
@pytest.mark.parametrize("file", [None, "missing"])
def test_missing_credentials_of_google_are_explained(google, use, file, monkeypatch, tmp_path):
    monkeypatch.setattr(FIRST_PATIENCE, 0)
    monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS")
    if file:
        monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / file))
    with pytest.raises(LaminarError, match="set GOOGLE_APPLICATION_CREDENTIALS"):
        use(google)


@pytest.mark.parametrize("use", [checkpoint, output, table, listing])
def test_a_signature_without_permissions_is_explained_and_not_shown(azure, use, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection := azure.connection("d"))
    with pytest.raises(LaminarError, match="racwdl") as caught:
        use(azure)
    signature = connection.partition("sig=")[2]
    assert max(re.split("%..|/", signature), key=len) not in str(caught.value)


def test_a_signature_publishes_at_the_root_of_its_container(azure):
    folder = StagedFolder(azure.uri(""))
    folder.replace("staged", b"rows")
    folder.move("staged", "published")
    assert folder.names() == list(open_bucket(azure.uri("")).names()) == ["published"]


@pytest.fixture
def login(azure, monkeypatch, tmp_path):
    """``login(token)`` makes ``az`` print the only valid token, after it has failed once.

    Azurite accepts tokens only over TLS, so the relay exchanges that one for a signature.
    """

    def intercept(request):
        if request.headers.get("authorization") != f"Bearer {valid[-1]}":
            return "401 Unauthorized", b""
        headers = {
            name: value for name, value in request.headers.items() if name != "authorization"
        }
        separator = "&" if "?" in request.target else "?"
        return request._replace(target=f"{request.target}{separator}{signature}", headers=headers)

    def log_in(token):
        valid.append(token)
        (tmp_path / "outage").touch()
        issued = {"accessToken": token, "expires_on": int(time.time()) + 3600}
        (tmp_path / "token").write_text(json.dumps(issued))

    (tmp_path / "az").write_text(f"#!/bin/sh\ncd {tmp_path}\n! rm outage && cat token\n")
    (tmp_path / "az").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("AZURE_TOKEN_CREDENTIALS", "AzureCliCredential")
    # Unlike AZURE_MSI_ENDPOINT, this selects no identity. deltalake ignores it, so a test in which
    # deltalake gets no token from Laminar must set the other variable again.
    monkeypatch.setenv("IDENTITY_ENDPOINT", no_metadata.ENVIRONMENT["AZURE_MSI_ENDPOINT"])
    monkeypatch.delenv("AZURE_MSI_ENDPOINT")
    monkeypatch.setenv(
        "AZURE_STORAGE_CONNECTION_STRING",
        f"AccountName={azurite.ACCOUNT};BlobEndpoint={azure.endpoint}",
    )
    signature = azure.connection("racwdl").partition("Signature=")[2]
    valid, azure.relay.intercept = [], intercept
    return log_in


def test_az_login_reaches_checkpoints_and_delta_and_is_renewed(azure, login, monkeypatch):
    FastClock(monkeypatch)
    login("first")
    for use in (checkpoint, scan, staging, append, append):
        use(azure)
    opened = table(azure)
    for use in (checkpoint, scan, staging, table):
        login(use.__name__)
        use(azure)
    opened.load(0)
    assert len(opened.files()) == 1


@pytest.mark.parametrize("use", [checkpoint, table])
@pytest.mark.parametrize("has_extra", [True, False])
def test_a_missing_login_is_explained(azure, login, use, has_extra, monkeypatch):
    monkeypatch.setattr(FIRST_PATIENCE, 0)
    monkeypatch.setattr(azure_account, "is_installed", lambda _: has_extra)
    if not has_extra:
        monkeypatch.setenv("AZURE_MSI_ENDPOINT", no_metadata.ENVIRONMENT["AZURE_MSI_ENDPOINT"])
    with pytest.raises(LaminarError, match="run az login" if has_extra else "USE_AZURE_CLI=true"):
        use(azure)


@pytest.mark.parametrize("use", [checkpoint, output, table, listing])
def test_a_private_bucket_of_google_is_explained(google, use):
    google.gateway.is_public = True
    google.relay.intercept = lambda _: error("401 Unauthorized", "AuthenticationRequired")
    with pytest.raises(LaminarError, match="set GOOGLE_APPLICATION_CREDENTIALS"):
        use(google)


def test_an_interrupt_during_a_request_for_a_token_stays_one(google, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    google.put("file", b"rows")
    opened = InputFile(google.uri("file"))
    google.gateway.tokens.clear()
    monkeypatch.setattr(pooled_http, "send", interrupted)
    with pytest.raises(KeyboardInterrupt):
        opened.last(1)
    with pytest.raises(KeyboardInterrupt):
        checkpoint(google)
