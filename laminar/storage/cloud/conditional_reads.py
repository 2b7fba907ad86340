"""Reads from S3 with ``obstore``, which can make a read conditional on the object's version.

Arrow cannot, and needs a HEAD request before and after each read instead. It remains the client
where ``obstore`` is missing or does not reach the store, as the first object of a bucket shows.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.util import find_spec
from threading import Lock
from typing import Any, Final, NamedTuple

from laminar.errors import StoreError
from laminar.storage.cloud.aws_settings import CREDENTIALS
from laminar.storage.cloud.clients import (
    CLIENTS_MAX,
    S3Address,
    arrow_filesystem,
    obstore_agrees,
    s3_address,
    service_of,
)
from laminar.storage.cloud.failures import Failure, by_words

_ODD_KEY: Final = re.compile(r"(^|/)\.{0,2}(/|$)|[\x00-\x1f\x7f]")
"""``obstore`` refuses or changes such a key."""

_CLIENT_OPTIONS: Final[Any] = {
    "allow_http": True,
    "connect_timeout": "5s",
    "read_timeout": "30s",
    "timeout": "1h",
}

_decisions: dict[object, bool] = {}
"""By service and bucket: whether ``obstore`` reaches it."""

_deciding = Lock()
_runtime_pids: set[int] = set()
"""The threads of ``obstore`` do not exist in a fork of the process that started them."""


class Version(NamedTuple):
    """Identifies the content of an object. The entity tag is empty if the store has none."""

    size: int
    tag: str


class ConditionalObject:
    """A key in a bucket. Each method makes one attempt, and raises ``OSError``."""

    def __init__(self, address: S3Address) -> None:
        self._address = address

    def version(self) -> Version:
        """The current version."""
        return _version(self._call(lambda store, key: store.head(key)))

    def tail(self, size: int) -> tuple[Version, memoryview]:
        """The current version, and at most so many bytes before its end."""
        return self._get({"range": {"suffix": size}})

    def read(self, wanted: range, version: Version) -> memoryview | None:
        """None if the object no longer has ``version``."""
        from obstore.exceptions import PreconditionError

        options: dict[str, object] = {"range": (wanted.start, wanted.stop)}
        if version.tag and not version.tag.startswith("W/"):  # a weak tag never matches
            options["if_match"] = f'"{version.tag}"'
        try:
            found, data = self._get(options)
        except OSError as error:
            if isinstance(error.__cause__, PreconditionError):
                return None
            raise
        return data if found == version else None  # a store may ignore the condition

    def below(self) -> Iterator[tuple[str, Version]]:
        """The objects under this key as a folder, by their paths with the bucket."""
        entries = self._call(lambda store, key: store.list(key).collect())
        return ((f"{self._address.bucket}/{entry['path']}", _version(entry)) for entry in entries)

    def _get(self, options: dict[str, object]) -> tuple[Version, memoryview]:
        def request(store: Any, key: str) -> tuple[Version, memoryview]:
            response = store.get(key, options=options)
            version, (start, stop) = _version(response.meta), response.range
            if len(data := memoryview(response.bytes())) != stop - start:
                raise EOFError("the response is incomplete")
            return version, data

        found: tuple[Version, memoryview] = self._call(request)
        return found

    def _call(self, request: Any) -> Any:
        from obstore.exceptions import BaseError

        bucket, key, settings = self._address
        try:
            return request(_store(bucket, tuple(_with_credentials(settings).items())), key)
        except (BaseError, ValueError) as error:
            raise OSError(str(error)) from error


def conditional_object(uri: str, *, may_decide: bool = True) -> ConditionalObject | None:
    """None if Arrow must read ``uri``. Deciding takes a request, and may raise ``OSError``."""
    address = s3_address(uri)
    if address is None or _ODD_KEY.search(address.key) or not obstore_agrees(address.settings):
        return None
    found, bucket = ConditionalObject(address), (service_of(uri), address.bucket)
    if bucket not in _decisions and may_decide:
        with _deciding:
            if bucket not in _decisions:
                _decisions[bucket] = _is_usable() and _reaches(found, uri)
    return found if _decisions.get(bucket) else None


def _is_usable() -> bool:
    _runtime_pids.add(os.getpid())
    return len(_runtime_pids) == 1 and find_spec("obstore") is not None


def _reaches(found: ConditionalObject, uri: str) -> bool:
    """The clients differ in proxies, certificates and special endpoints."""
    with suppress(OSError, StoreError):
        found.version()
        return True
    filesystem, path = arrow_filesystem(uri)
    filesystem.open_input_file(path).close()  # raises if the object or the store is at fault
    try:
        found.version()
    except (OSError, StoreError) as error:
        if by_words(error) is Failure.BUSY:
            raise
        return False
    return True


def _with_credentials(settings: dict[str, str]) -> dict[str, str]:
    """Without credentials, ``obstore`` would ask the instance, even where that is disabled."""
    if CREDENTIALS[0] in settings or os.environ.get("AWS_ACCESS_KEY_ID"):
        return settings
    if find_spec("botocore") is None:
        raise StoreError("only Arrow can look for credentials")
    from laminar.storage.cloud.aws_session import profile_credentials

    found = zip(CREDENTIALS, profile_credentials(), strict=True)
    return settings | {name: value for name, value in found if value}


def _store(bucket: str, settings: tuple[tuple[str, str], ...]) -> Any:
    return _cached_store(
        bucket, settings, tuple(os.environ.get(name.upper()) for name in CREDENTIALS)
    )


@lru_cache(CLIENTS_MAX)
def _cached_store(bucket: str, settings: tuple[tuple[str, str], ...], _variables: object) -> Any:
    from obstore.store import S3Store

    config: Any = {name: value for name, value in settings if name != "aws_allow_http"}
    return S3Store(
        bucket, config=config, client_options=_CLIENT_OPTIONS, retry_config={"max_retries": 0}
    )


def _version(entry: Any) -> Version:
    return Version(entry["size"], (entry["e_tag"] or "").strip('"'))
