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
from laminar.storage.cloud.azure_account import azure_place, azure_settings
from laminar.storage.cloud.clients import (
    CLIENTS_MAX,
    arrow_filesystem,
    claim_obstore,
    credential_provider,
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
from laminar.storage.cloud.gcs_settings import DEFAULT_ENDPOINT, gcs_endpoint
from laminar.storage.cloud.tokens import TokenError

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
        settings = azure_settings(place) | {"azure_storage_endpoint": place.url}
        store = partial(_store, uri, f"az://{place.container}", settings)
        return ConditionalObject(place.container, place.path, store)
    root, bucket, key = divided(uri)
    if root.startswith("gs://"):
        is_known = parse_qs(root.partition("?")[2]).keys() <= _GCS_OPTIONS
        if not is_known or any(map(os.environ.get, _GCS_EMULATORS)) or not _has_google_libraries():
            return None
        settings = {"google_base_url": gcs_endpoint(root) or DEFAULT_ENDPOINT}
        return GcsObject(root, bucket, key, partial(_store, root, f"gs://{bucket}", settings))
    address = s3_address(uri)
    if address is None or not obstore_agrees(address.settings):
        return None
    return S3Object(bucket, key, partial(_store, root, f"s3://{bucket}", address.settings))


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


def _store(uri: str, url: str, settings: dict[str, str]) -> Any:
    """The client for the bucket ``url``, with the identity that Arrow has for ``uri``."""
    # Without a provider, obstore would ask the instance, even where that is disabled.
    if provider := credential_provider(uri, settings):
        provider()
    return _cached_store(url, tuple(settings.items()), provider, client_context())


@lru_cache(CLIENTS_MAX)
def _cached_store(
    url: str, settings: tuple[tuple[str, str], ...], provider: Any, _context: object
) -> Any:
    from obstore.store import from_url

    config: Any = {name: value for name, value in settings if not name.endswith("allow_http")}
    return from_url(url, config=config, credential_provider=provider, **_STORE_OPTIONS)
