"""A new bucket of Google or Azure behind a relay, with the least common credentials of each."""

import io
import json
import os
from urllib.parse import quote
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from benchmarks.namespace import is_isolated
from laminar.storage.cloud import retries
from tests import no_metadata
from tests.storage import azurite, gcs_server
from tests.storage.gcs_gateway import Gateway
from tests.storage.relay import Relay

pytestmark = [
    pytest.mark.interop,
    azurite.missing,
    gcs_server.missing,
    pytest.mark.skipif(
        not is_isolated(), reason="NOT TESTED outside a network namespace: make test-interop"
    ),
]


def parquet(*, row_group_size=None, **columns):
    pq.write_table(pa.table(columns), file := io.BytesIO(), row_group_size=row_group_size)
    return file.getvalue()


class Google:
    """With workload identity federation. Other methods than ``uri`` bypass the relay."""

    def __init__(self, gateway, relay):
        self.gateway, self.relay, self.bucket = gateway, relay, uuid4().hex
        self._address = relay.url.removeprefix("http://")
        gateway.call("POST", "/storage/v1/b", json.dumps({"name": self.bucket}))

    def bypass_relay(self):
        """Arrow holds the GIL during a request for a file, so no thread could answer it."""
        self._address, self.gateway.is_public = "{}:{}".format(*self.gateway.upstream), True

    def uri(self, path):
        user = "anonymous@" if self.gateway.is_public else ""
        return f"gs://{user}{self.bucket}/{path}?scheme=http&endpoint_override={self._address}"

    def put(self, key, data, **options):
        assert self.gateway.put(self.bucket, key, data, **options) == 200

    def get(self, key):
        return self.gateway.call("GET", f"/{self.bucket}/{quote(key)}")[2]

    def names(self, prefix):
        page = self.gateway.call("GET", f"/storage/v1/b/{self.bucket}/o?prefix={prefix}")[2]
        return [item["name"] for item in json.loads(page).get("items", ())]


class Azure:
    """With a signature for one container. Other methods than ``uri`` bypass the relay."""

    def __init__(self, container, relay):
        self._container, self.relay, self.bucket = container, relay, container.container_name
        self.endpoint = f"{relay.url}/{azurite.ACCOUNT}"
        container.create_container()

    def connection(self, permissions):
        from azure.storage.blob import generate_container_sas

        token = generate_container_sas(
            azurite.ACCOUNT, self.bucket, azurite.KEY, permission=permissions, expiry="2999-01-01"
        )
        return f"BlobEndpoint={self.endpoint};SharedAccessSignature={token}"

    def uri(self, path):
        return f"az://{self.bucket}/{path}"

    def put(self, key, data, **options):
        self._container.upload_blob(key, data, overwrite=True, **options)

    def get(self, key):
        return self._container.download_blob(key).readall()

    def names(self, prefix):
        return [blob.name for blob in self._container.list_blobs(prefix)]


@pytest.fixture(scope="session")
def gcs_address(tmp_path_factory):
    with gcs_server.serving(tmp_path_factory.mktemp("buckets")) as options:
        yield options.rpartition("=")[2]


@pytest.fixture(scope="session")
def azure_service():
    with azurite.Azurite() as service:
        yield service


def _isolate(monkeypatch, home):
    for name in os.environ.keys() - no_metadata.ENVIRONMENT:
        if name.startswith(("AZURE_", "GOOGLE_", "CLOUD")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setattr(retries, "PAUSE_MAX_S", 0.01)


@pytest.fixture
def google(gcs_address, monkeypatch, tmp_path):
    _isolate(monkeypatch, tmp_path)
    with Gateway(gcs_address) as gateway, Relay(gateway.url[7:]) as relay:
        (tmp_path / "subject").write_text("a token of another provider")
        credentials = {
            "type": "external_account",
            "audience": "//iam.googleapis.com/projects/1/locations/global/"
            "workloadIdentityPools/a/providers/b",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
            "token_url": f"{relay.url}/token",
            "credential_source": {"file": str(tmp_path / "subject")},
        }
        file = tmp_path / "application_default_credentials.json"
        file.write_text(json.dumps(credentials))
        monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(file))
        yield Google(gateway, relay)


@pytest.fixture
def azure(azure_service, monkeypatch, tmp_path):
    from azure.storage.blob import ContainerClient

    _isolate(monkeypatch, tmp_path)
    container = ContainerClient.from_connection_string(azure_service.connection, uuid4().hex)
    with container, Relay(azure_service.endpoint.split("/")[2]) as relay:
        lake = Azure(container, relay)
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", lake.connection("racwdl"))
        yield lake


@pytest.fixture(params=["google", "azure"])
def cloud(request):
    return request.getfixturevalue(request.param)
