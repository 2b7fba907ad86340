"""Connection strings mean what they mean to Azure's SDK. No request is sent."""

import os
import random

import pytest
from azure.storage.blob import BlobServiceClient

from laminar.storage.cloud.azure_account import arrow_options, azure_place
from tests.storage import azurite

PUBLIC = "https://acme.blob.core.windows.net"
SIGNATURE = "SharedAccessSignature=sv=2024-11-04&sig=a%2Bb%3D"


@pytest.fixture
def place_of(monkeypatch):
    def parsed(connection, uri="az://lake/x"):
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
        return azure_place(uri)

    for name in [name for name in os.environ if name.startswith("AZURE_STORAGE_")]:
        monkeypatch.delenv(name)
    return parsed


@pytest.mark.parametrize(
    "connection",
    [
        f"BlobEndpoint={PUBLIC}/;QueueEndpoint=https://acme.queue.core.windows.net/;{SIGNATURE}",
        f"BlobEndpoint=http://127.0.0.1:1/acme;{SIGNATURE}",
        f"AccountName=acme;{SIGNATURE}",
        "DefaultEndpointsProtocol=https;AccountName=acme;AccountKey=a2V5cw==",
        "AccountName=acme;AccountKey=a2V5cw==;EndpointSuffix=core.usgovcloudapi.net",
    ],
)
def test_any_spelling_agrees_with_the_sdk(place_of, connection):
    rng, client = random.Random(connection), BlobServiceClient.from_connection_string(connection)
    endpoint, _, token = client.url.partition("?")
    key = getattr(client.credential, "account_key", None)
    settings = [setting.split("=", 1) for setting in connection.split(";")]
    for _ in range(50):
        rng.shuffle(settings)
        case, separator = rng.choice([str, str.lower, str.upper]), rng.choice([";", "; ", ";\r\n"])
        text = separator.join(f"{case(name)}={value}" for name, value in settings)
        place = place_of(rng.choice(["{}", "{};", '"{}"', "\ufeff{}\r\n"]).format(text))
        assert (place.account, place.key, place.token) == (client.account_name, key, token or None)
        assert (place.endpoint or PUBLIC) == endpoint.rstrip("/")


@pytest.mark.parametrize("endpoint", [PUBLIC, "http://127.0.0.1:1/lake"])
@pytest.mark.parametrize("suffix", ["", "/lake", "/lake/"])
def test_the_endpoint_may_be_that_of_the_container(place_of, endpoint, suffix):
    assert place_of(f"BlobEndpoint={endpoint}{suffix};{SIGNATURE}").endpoint == endpoint


def test_a_signature_is_not_used_for_another_account(place_of):
    uri = "abfss://lake@other.dfs.core.windows.net/x"
    place = place_of(f"BlobEndpoint={PUBLIC};{SIGNATURE}", uri)
    assert (place.account, place.endpoint, place.token) == ("other", "", None)


def test_a_custom_domain_needs_no_account_name(place_of):
    options = arrow_options(place_of(f"BlobEndpoint=https://files.example.com;{SIGNATURE}"))
    assert options["account_name"] + options["blob_storage_authority"] == "files.example.com"


def test_development_storage_applies_unless_an_account_is_set(place_of, monkeypatch):
    place = place_of("UseDevelopmentStorage=true")
    assert (place.account, place.key) == (azurite.ACCOUNT, azurite.KEY)
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "acme")
    assert place_of("UseDevelopmentStorage=true").account == "acme"
