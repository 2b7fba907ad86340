"""Temporary credentials of AWS, Google and Azure, which the clients of a process share.

Each service's own library finds the credentials, because ``obstore`` and ``deltalake`` know only
some kinds. A token is fetched within the request that needs it, and is retried with that request.

Call a provider before ``obstore`` does: it would turn an interrupt during the fetch into an error.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from threading import Lock
from typing import Any, Final

from laminar.storage.cloud.environment import client_context
from laminar.storage.cloud.failures import NO_AZURE_TOKEN, NO_GOOGLE_TOKEN
from laminar.storage.cloud.gcs_settings import credentials_file, credentials_type

GOOGLE_SCOPE: Final = "https://www.googleapis.com/auth/devstorage.read_write"
GOOGLE_SIGNED_SCOPE: Final = "https://www.googleapis.com/auth/cloud-platform"
"""For the tokens that a service account signs itself, as in Arrow and ``obstore``."""
AZURE_SCOPE: Final = "https://storage.azure.com/.default"
AZURE_RENEWAL_S: Final = 240
"""A token is renewed so long before it expires. Azure renews only in the last five minutes."""
_AWS_CREDENTIALS_VALID: Final = timedelta(minutes=10)
"""``botocore`` never returns credentials that expire sooner."""


class TokenError(OSError):
    """No token was issued. Its words classify it, since ``obstore`` passes on nothing else."""


@dataclass(slots=True)
class _Cached:
    lock: Lock = field(default_factory=Lock)
    value: Any = None


def google_headers() -> dict[str, str]:
    """The headers that authorize a request with the application default credentials."""
    headers: dict[str, str] = {}
    _google_credentials().apply(headers)
    return headers


def provide_google_token() -> Any:
    """A credential provider for ``obstore``."""
    return _for_one_request(_google_credentials().token)


def provide_no_token() -> Any:
    """A credential provider that keeps an anonymous client from looking for credentials."""
    return {"token": "", "expires_at": None}


def provide_azure_token() -> Any:
    """A credential provider for ``obstore``."""
    return _for_one_request(azure_token())


def provide_aws_credentials() -> Any:
    """A credential provider for ``obstore``. Raises :class:`~laminar.errors.StoreError`."""
    from laminar.storage.cloud.aws_session import profile_credentials

    key, secret, token = profile_credentials()
    expiry = datetime.now(UTC) + _AWS_CREDENTIALS_VALID
    return {"access_key_id": key, "secret_access_key": secret, "token": token, "expires_at": expiry}


def azure_token() -> str:
    """A token from Azure's default credential chain, which includes ``az login``."""
    from azure.core.exceptions import AzureError
    from azure.identity import DefaultAzureCredential

    cached = _cached("azure", client_context())
    with cached.lock:
        if cached.value is None or cached.value.expires_on < time.time() + AZURE_RENEWAL_S:
            try:
                with DefaultAzureCredential() as credential:
                    cached.value = credential.get_token(AZURE_SCOPE)
            except (AzureError, OSError, ValueError) as error:
                raise TokenError(f"{NO_AZURE_TOKEN}: {error}") from error
        return str(cached.value.token)


def forget_tokens() -> None:
    """Make the next request get a new token."""
    _cached.cache_clear()


def _google_credentials() -> Any:
    from google.auth.exceptions import GoogleAuthError

    from laminar.storage.cloud.pooled_http import send

    cached = _cached("google", client_context())
    with cached.lock:
        try:
            if cached.value is None:
                cached.value = _find_google_credentials()
            if not cached.value.valid:
                cached.value.refresh(send)
        # google-auth raises TypeError for a response that is not JSON, such as a proxy's page.
        except (GoogleAuthError, OSError, ValueError, TypeError, ImportError) as error:
            raise TokenError(f"{NO_GOOGLE_TOKEN}: {error}") from error
        return cached.value


def _find_google_credentials() -> Any:
    """The application default credentials, without the search for their project."""
    import google.auth.credentials
    import google.oauth2.credentials
    from google.oauth2 import service_account

    auth: Any = google.auth
    user: Any = google.oauth2.credentials.Credentials
    file = credentials_file()
    if file and credentials_type(file) == "authorized_user":  # the search would start gcloud
        return user.from_authorized_user_file(file).with_quota_project_from_environment()
    found, _ = auth.default(scopes=None)  # with scopes, it would send requests
    if isinstance(found, service_account.Credentials):  # it then needs no access to an issuer
        account: Any = found
        return account.with_scopes([GOOGLE_SIGNED_SCOPE]).with_always_use_jwt_access(True)
    return auth.credentials.with_scopes_if_required(found, [GOOGLE_SCOPE])


def _for_one_request(token: str) -> dict[str, object]:
    """A token that ``obstore`` had cached would outlast :func:`forget_tokens`."""
    return {"token": token, "expires_at": datetime.now(UTC)}


@lru_cache(maxsize=2)
def _cached(_service: str, _context: object) -> _Cached:
    return _Cached()
