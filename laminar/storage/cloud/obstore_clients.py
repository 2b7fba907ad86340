"""The ``obstore`` clients for files. They leave retries to :mod:`.retries`.

Import ``obstore`` itself, never a submodule: that import does not wait while another thread is
still importing the package, whose functions are then missing.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final

from laminar.storage.cloud.azure_account import AzurePlace
from laminar.storage.cloud.environment import client_context, is_installed
from laminar.storage.cloud.tokens import azure_token
from laminar.support.forks import is_fork

CLIENTS_MAX: Final = 32
NO_RETRIES: Final[Any] = {"max_retries": 0}

SILENCE_S: Final = 30.0
SENT_BYTES_MIN: Final = 1 << 20
"""An upload must send this much in each :data:`SILENCE_S`, on average."""

ODD_KEY: Final = re.compile(r"(^|/)\.{0,2}(/|$)|[\x00-\x1f\x7f]")
"""``obstore`` refuses or changes such a key."""

_REFUSED_CERTIFICATE: Final = re.compile(r"InvalidCertificate|CERTIFICATE_VERIFY_FAILED")
_DIRECT: Final = {"proxy_url": "http://localhost", "proxy_excludes": "*,0.0.0.0/0,::/0"}
"""Only a proxy that is given, and then excluded, keeps ``obstore`` from that of the environment."""

_pids: set[int] = set()
_untrusted_endpoints: set[str] = set()


def _note_inherited_obstore() -> None:
    """In a fork: the parent's own code may have used ``obstore``, without a claim."""
    if "obstore" in sys.modules:
        _pids.add(os.getppid())


os.register_at_fork(after_in_child=_note_inherited_obstore)
if is_fork():  # before this module was imported
    _note_inherited_obstore()


def claim_obstore() -> bool:
    """Record that this process uses ``obstore``; False in a fork, which lacks its threads."""
    _pids.add(os.getpid())
    return len(_pids) == 1


def is_trusted(endpoint: str) -> bool:
    """False once the certificate of ``endpoint`` was refused, which leaves its requests to Arrow.

    ``obstore`` cannot be told to accept a server that presents the certificate of an authority,
    as ``openssl req -x509`` makes them. Arrow accepts it, if it is among the trusted ones.
    """
    return endpoint not in _untrusted_endpoints


@contextmanager
def noting_certificate(endpoint: str) -> Iterator[None]:
    """Surrounds a request to ``endpoint``, for :func:`is_trusted`."""
    try:
        yield
    except OSError as error:
        if _REFUSED_CERTIFICATE.search(str(error)):
            _untrusted_endpoints.add(endpoint)
        raise


def serves_azure(place: AzurePlace) -> bool:
    """False if only Arrow can look for credentials, or verify the certificate of the account."""
    has_credentials = place.key or place.token or is_installed("azure.identity")
    return bool(has_credentials) and is_trusted(place.url)


def azure_config(place: AzurePlace) -> dict[str, str]:
    """The account and its current credentials, which no variable of ``obstore`` overrides."""
    if place.key:
        identity = {"credential_type": "access_key", "account_key": place.key}
    elif place.token:
        identity = {"credential_type": "sas_token", "sas_key": place.token}
    else:
        identity = {"credential_type": "bearer_token", "token": azure_token()}
    address = {"account_name": place.account, "endpoint": place.url}
    return address | identity | {"use_emulator": "false", "skip_signature": "false"}


def response_wait_s(sent_bytes: int) -> float:
    """How long a request may take until its response starts, which includes sending it.

    The steps are powers of two, because ``obstore`` needs a client for each timeout.
    """
    return SILENCE_S * (1 << (sent_bytes // SENT_BYTES_MIN).bit_length())


def timeouts(sent_bytes: int = 0) -> dict[str, str]:
    """Each part of a response restarts ``read_timeout``, but no part of a request does."""
    wait_s = response_wait_s(sent_bytes)
    return {"connect_timeout": "5s", "read_timeout": f"{wait_s}s", "timeout": f"{wait_s + 3600}s"}


def for_upload(store: Any, sent_bytes: int) -> Any:
    """A copy of a bucket's ``store`` that has the time to send so much in one request."""
    return type(store)(
        prefix=store.prefix,
        config=store.config,
        client_options=store.client_options | timeouts(sent_bytes),
        retry_config=store.retry_config,
        credential_provider=store.credential_provider,
    )


def client_options(endpoint: str, sent_bytes: int = 0) -> Any:
    """Only an ``https:`` endpoint goes through a proxy. Pass none for S3, where Arrow uses none."""
    route = {} if endpoint.startswith("https:") else _DIRECT
    return {"allow_http": True, **timeouts(sent_bytes), **route}


def client(
    url: str, config: Mapping[str, str], options: Mapping[str, Any], provider: Any = None
) -> Any:
    """The store for the bucket ``url``, with its open connections."""
    return _client(url, tuple(config.items()), tuple(options.items()), provider, client_context())


@lru_cache(CLIENTS_MAX)
def _client(url: str, config: Any, options: Any, provider: Any, _context: object) -> Any:
    import obstore

    given: Any = {"config": dict(config), "client_options": dict(options)}
    return obstore.store.from_url(
        url, **given, retry_config=NO_RETRIES, credential_provider=provider
    )
