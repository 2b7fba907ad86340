"""HTTP requests on pooled connections, for Google's tokens and its JSON API."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import urllib3

from laminar.storage.cloud.failures import Failure, by_response

CONNECTIONS: Final = 64
_TIMEOUT: Final = urllib3.Timeout(connect=5, read=30)


def send(
    url: str,
    method: str = "GET",
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    **_: object,
) -> Any:
    """Make one attempt. Raises ``OSError`` for a failure that may pass; returns other responses.

    This is also the transport of ``google-auth``, which then leaves retries to :mod:`.retries`.
    """
    scheme, host = urlsplit(url)[:2]
    # The machine's metadata service has no TLS, and is never behind a proxy.
    proxy = getproxies().get("https") if scheme == "https" and not proxy_bypass(host) else None
    try:
        response = _pool(proxy, os.getpid()).request(
            method, url, body=body, headers=headers, timeout=_TIMEOUT, retries=False
        )
    except urllib3.exceptions.HTTPError as error:
        raise OSError(f"error sending request to {host}: {error}") from error
    if by_response(response.status, None) is Failure.BUSY:
        raise OSError(f"HTTP status {response.status} from {host}")
    return response


@lru_cache(maxsize=2)
def _pool(proxy: str | None, _pid: int) -> urllib3.PoolManager:
    if proxy is None:
        return urllib3.PoolManager(maxsize=CONNECTIONS)
    url = proxy if "://" in proxy else f"http://{proxy}"
    login = unquote(urlsplit(url).netloc.rpartition("@")[0])
    headers = urllib3.make_headers(proxy_basic_auth=login or None)
    return urllib3.ProxyManager(url, proxy_headers=headers, maxsize=CONNECTIONS)
