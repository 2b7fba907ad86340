"""Reads objects with ``obstore``, because it can make a read conditional on the object's version.

Arrow cannot, and needs a HEAD request before and after each read instead. It remains the client
for a fork, and for the addresses, keys and credentials that only it understands.
"""

from __future__ import annotations

import os
import re
from functools import cache, lru_cache, partial
from threading import Lock
from typing import Any, Final
from urllib.parse import parse_qs

from laminar.errors import StoreError
from laminar.storage.cloud.aws_settings import CREDENTIALS, ENDPOINT
from laminar.storage.cloud.azure_account import AzurePlace, azure_place
from laminar.storage.cloud.clients import divided, is_azure, obstore_agrees, s3_address, service_of
from laminar.storage.cloud.conditional_object import ConditionalObject, S3Object
from laminar.storage.cloud.environment import client_context, is_installed
from laminar.storage.cloud.gcs_object import GcsObject
from laminar.storage.cloud.gcs_settings import DEFAULT_ENDPOINT, gcs_endpoint, is_anonymous
from laminar.storage.cloud.obstore_clients import (
    CLIENTS_MAX,
    ODD_KEY,
    azure_config,
    claim_obstore,
    client,
    client_options,
    is_trusted,
    serves_azure,
)
from laminar.storage.cloud.tokens import (
    provide_aws_credentials,
    provide_google_token,
    provide_no_token,
)

_GCS_OPTIONS: Final = {
    "endpoint_override",
    "scheme",
    "retry_limit_seconds",
    "location",
    "project_id",
}
_GCS_EMULATORS: Final = ("CLOUD_STORAGE_EMULATOR_ENDPOINT", "CLOUD_STORAGE_TESTBENCH_ENDPOINT")
"""Only Arrow follows these variables."""

_SPECIAL_BUCKET: Final = re.compile(r"(--\w+-s3|\.mrap)$")
_SPECIAL_REGION: Final = re.compile(r"cn-|eusc-|\w+-iso")
"""Such buckets and regions of AWS have host names that only Arrow knows."""

_read_buckets: set[object] = set()
_looking_for_credentials = Lock()


def conditional_object(uri: str) -> ConditionalObject | None:
    """The object to read; None if Arrow must read ``uri``."""
    if found := _object(uri):
        _read_buckets.add((service_of(uri), found.bucket))
    return found


def in_read_bucket(uri: str) -> ConditionalObject | None:
    """:func:`conditional_object`, but None until this process has read from the bucket."""
    found = _object(uri) if _read_buckets else None
    return found if found and (service_of(uri), found.bucket) in _read_buckets else None


def _object(uri: str) -> ConditionalObject | None:
    if not claim_obstore():
        return None
    if is_azure(uri):
        found = _on_azure(azure_place(uri))
    else:
        found = _on_google(uri) if divided(uri)[0].startswith("gs://") else _on_s3(uri)
    return found if found and is_trusted(found.endpoint) and not ODD_KEY.search(found.key) else None


def _on_azure(place: AzurePlace) -> ConditionalObject | None:
    def store() -> Any:
        return client(f"az://{place.container}", azure_config(place), client_options(place.url))

    found = ConditionalObject(place.url, place.container, place.path, store)
    return found if serves_azure(place) else None


def _on_google(uri: str) -> ConditionalObject | None:
    root, bucket, key = divided(uri)
    is_known = parse_qs(root.partition("?")[2]).keys() <= _GCS_OPTIONS
    if not is_known or any(map(os.environ.get, _GCS_EMULATORS)) or not _has_google_libraries():
        return None
    endpoint = gcs_endpoint(root) or DEFAULT_ENDPOINT
    provider = provide_no_token if is_anonymous(root) else provide_google_token

    def store() -> Any:
        provider()
        return client(f"gs://{bucket}", {"base_url": endpoint}, client_options(endpoint), provider)

    return GcsObject(endpoint, bucket, key, store, is_anonymous(root))


def _on_s3(uri: str) -> ConditionalObject | None:
    address = s3_address(uri)
    if address is None or not obstore_agrees(address.settings):
        return None
    bucket, key, settings = address
    is_special = _SPECIAL_BUCKET.search(bucket) or _SPECIAL_REGION.match(settings["aws_region"])
    if is_special and ENDPOINT not in settings:
        return None
    if "aws_access_key_id" in settings:
        provider = _fixed_credentials(*map(settings.get, CREDENTIALS))
    elif os.environ.get("AWS_ACCESS_KEY_ID"):
        provider = None
    elif _has_aws_credentials():
        provider = provide_aws_credentials  # obstore would ask the instance, even if disabled
    else:
        return None
    config = {name: value for name, value in settings.items() if name in (ENDPOINT, "aws_region")}

    def store() -> Any:
        if provider:
            provider()
        return client(f"s3://{bucket}", config, client_options(""), provider)

    return S3Object(settings.get(ENDPOINT, ""), bucket, key, store)


@lru_cache(CLIENTS_MAX)
def _fixed_credentials(key: str, secret: str | None, token: str | None) -> Any:
    """Given as settings, they would be mixed with the session token of the environment."""
    return partial(dict, access_key_id=key, secret_access_key=secret, token=token, expires_at=None)


def _has_aws_credentials() -> bool:
    """If not, Arrow looks for them, and reads a public bucket without any."""
    with _looking_for_credentials:  # all threads must agree on the client that has read
        return _finds_aws_credentials(client_context())


@lru_cache(CLIENTS_MAX)
def _finds_aws_credentials(_context: object) -> bool:
    if not is_installed("botocore"):
        return False
    try:
        provide_aws_credentials()
    except StoreError:
        return False
    return True


@cache
def _has_google_libraries() -> bool:
    return is_installed("google.auth") and is_installed("urllib3")
