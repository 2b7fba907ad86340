"""Chooses ``obstore`` for reads, because it can make a read conditional on the object's version.

Arrow cannot, and needs a HEAD request before and after each read instead. It remains the client
where ``obstore`` is missing or does not reach the store, as the first object of a bucket shows.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from functools import lru_cache, partial
from importlib.util import find_spec
from threading import Lock
from typing import Any, Final
from urllib.parse import parse_qs

from laminar.errors import StoreError
from laminar.storage.cloud.aws_settings import CREDENTIALS
from laminar.storage.cloud.azure_account import DOMAIN, AzurePlace, azure_place, azure_settings
from laminar.storage.cloud.clients import (
    CLIENTS_MAX,
    arrow_filesystem,
    claim_obstore,
    divided,
    is_azure_account,
    obstore_agrees,
    s3_address,
    service_of,
)
from laminar.storage.cloud.conditional_object import ConditionalObject, S3Object
from laminar.storage.cloud.environment import client_context, is_installed
from laminar.storage.cloud.failures import Failure, by_words
from laminar.storage.cloud.gcs_object import GcsObject
from laminar.storage.cloud.gcs_settings import DEFAULT_ENDPOINT, gcs_endpoint, is_anonymous
from laminar.storage.cloud.tokens import (
    TokenError,
    provide_azure_token,
    provide_google_token,
    provide_no_token,
)

_ODD_KEY: Final = re.compile(r"(^|/)\.{0,2}(/|$)|[\x00-\x1f\x7f]")
"""``obstore`` refuses or changes such a key."""

_GCS_OPTIONS: Final = {
    "endpoint_override",
    "scheme",
    "retry_limit_seconds",
    "location",
    "project_id",
}
_GCS_EMULATORS: Final = ("CLOUD_STORAGE_EMULATOR_ENDPOINT", "CLOUD_STORAGE_TESTBENCH_ENDPOINT")
"""Only Arrow follows these variables."""

_STORE_OPTIONS: Final[dict[str, Any]] = {
    "client_options": {
        "allow_http": True,
        "connect_timeout": "5s",
        "read_timeout": "30s",
        "timeout": "1h",
    },
    "retry_config": {"max_retries": 0},
}

PROBES_MAX: Final = 5
PROBING_S: Final = 3.0
"""A few lost requests must not leave all reads to Arrow, and a blocked client must not delay it."""

_decisions: dict[object, bool] = {}
"""By service and bucket: whether ``obstore`` reaches it."""

_deciding = Lock()


def conditional_object(uri: str, *, may_decide: bool = True) -> ConditionalObject | None:
    """None if Arrow must read ``uri``. Deciding takes a request, and may raise ``OSError``."""
    found = _candidate(uri)
    if found is None or _ODD_KEY.search(found.key):
        return None
    bucket = service_of(uri), found.bucket
    if bucket not in _decisions and may_decide:
        with _deciding:
            if bucket not in _decisions:
                _decisions[bucket] = _is_usable() and _reaches(found, uri)
    return found if _decisions.get(bucket) else None


def _candidate(uri: str) -> ConditionalObject | None:
    """None if ``obstore`` might reach another object than Arrow does."""
    if is_azure_account(uri):
        place = azure_place(uri)
        return ConditionalObject(place.container, place.path, partial(_azure_store, place))
    root, bucket, key = divided(uri)
    if root.startswith("gs://"):
        is_known = parse_qs(root.partition("?")[2]).keys() <= _GCS_OPTIONS
        if not is_known or any(map(os.environ.get, _GCS_EMULATORS)) or not _has_google_libraries():
            return None
        return GcsObject(root, bucket, key, partial(_gcs_store, root, bucket))
    address = s3_address(uri)
    if address is None or not obstore_agrees(address.settings):
        return None
    return S3Object(bucket, key, partial(_s3_store, bucket, address.settings))


@lru_cache(maxsize=1)
def _has_google_libraries() -> bool:
    return is_installed("google.auth") and is_installed("urllib3")


def _is_usable() -> bool:
    return claim_obstore() and find_spec("obstore") is not None


def _reaches(found: ConditionalObject, uri: str) -> bool:
    """The clients differ in proxies, certificates and special endpoints."""
    with suppress(OSError, StoreError):
        found.probe()
        return True
    filesystem, path = arrow_filesystem(uri)
    # Raises if the object or the store is at fault. On Google, close() would request all of it.
    filesystem.open_input_file(path)
    deadline = time.monotonic() + PROBING_S
    for _ in range(PROBES_MAX):
        try:
            found.probe()
        except TokenError:  # Arrow signs a service account's tokens without asking an issuer
            break
        except (OSError, StoreError) as error:
            failure = by_words(error)
            if failure is Failure.BUSY:
                raise
            if failure is not Failure.UNREACHABLE or time.monotonic() > deadline:
                break
        else:
            return True
    return False


def _with_credentials(settings: dict[str, str]) -> dict[str, str]:
    """Without credentials, ``obstore`` would ask the instance, even where that is disabled."""
    if CREDENTIALS[0] in settings or os.environ.get("AWS_ACCESS_KEY_ID"):
        return settings
    if find_spec("botocore") is None:
        raise StoreError("only Arrow can look for credentials")
    from laminar.storage.cloud.aws_session import profile_credentials

    found = zip(CREDENTIALS, profile_credentials(), strict=True)
    return settings | {name: value for name, value in found if value}


def _s3_store(bucket: str, settings: dict[str, str]) -> Any:
    variables = tuple(os.environ.get(name.upper()) for name in CREDENTIALS)
    return _store(f"s3://{bucket}", tuple(_with_credentials(settings).items()), None, variables)


def _azure_store(place: AzurePlace) -> Any:
    endpoint = place.endpoint or f"https://{place.account}.blob{DOMAIN}"
    settings = azure_settings(place) | {"azure_storage_endpoint": endpoint}
    provider = None if place.key or place.token else provide_azure_token
    if provider:
        if not is_installed("azure.identity"):
            raise StoreError("only Arrow can look for credentials")
        provider()
    return _store(f"az://{place.container}", tuple(settings.items()), provider, client_context())


def _gcs_store(root: str, bucket: str) -> Any:
    settings = (("google_base_url", gcs_endpoint(root) or DEFAULT_ENDPOINT),)
    provider = provide_no_token if is_anonymous(root) else provide_google_token
    provider()
    return _store(f"gs://{bucket}", settings, provider, None)


@lru_cache(CLIENTS_MAX)
def _store(
    url: str, settings: tuple[tuple[str, str], ...], provider: Any, _variables: object
) -> Any:
    from obstore.store import from_url

    config: Any = {name: value for name, value in settings if not name.endswith("allow_http")}
    return from_url(url, config=config, credential_provider=provider, **_STORE_OPTIONS)
