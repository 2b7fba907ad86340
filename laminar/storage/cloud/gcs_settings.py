"""Settings of Google Cloud Storage, from the URI and the application default credentials."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from laminar.storage.cloud.aws_settings import endpoint_of
from laminar.storage.cloud.environment import is_installed

DEFAULT_ENDPOINT: Final = "https://storage.googleapis.com"

_OWN_IDENTITY: Final = re.compile(
    r"(GOOGLE_)?SERVICE_ACCOUNT|GOOGLE_(SERVICE_ACCOUNT_(PATH|KEY)|BEARER_TOKEN|SKIP_SIGNATURE)"
)
"""Variables that give ``obstore`` and ``deltalake`` an identity of their own."""

_ANONYMOUS_KEY: Final = json.dumps(
    {"disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
)


def gcs_endpoint(uri: str) -> str:
    """The endpoint that the URI names; empty for that of Google."""
    return endpoint_of(urlsplit(uri)).get("endpoint_url", "")


def is_anonymous(uri: str) -> bool:
    """Whether the URI selects access without credentials, as in Arrow."""
    return urlsplit(uri).username == "anonymous"


def gcs_settings(uri: str) -> dict[str, str]:
    """The settings for ``uri``, named as in ``obstore`` and ``deltalake``."""
    settings = {}
    if endpoint := gcs_endpoint(uri):
        settings["google_base_url"] = endpoint
    if endpoint.startswith("http://"):
        settings["allow_http"] = "true"
    if _has_own_identity():
        return settings
    if is_anonymous(uri):
        settings["google_service_account_key"] = _ANONYMOUS_KEY
    elif file := credentials_file():  # the libraries ignore CLOUDSDK_CONFIG
        settings["google_application_credentials"] = str(file)
    return settings


def needs_google_token(uri: str) -> bool:
    """Whether ``google-auth`` must get the tokens for ``obstore``, which may not be able to."""
    file = credentials_file()
    if file is None or is_anonymous(uri) or _has_own_identity() or not is_installed("google.auth"):
        return False
    if "CLOUDSDK_CONFIG" in os.environ and "GOOGLE_APPLICATION_CREDENTIALS" not in os.environ:
        return True  # obstore would not find the file
    # With a service account's key, obstore signs its own tokens, and needs no access to an issuer.
    return credentials_type(file) != "service_account"


def credentials_type(file: Path) -> str | None:
    """None if the file is invalid, which the library that loads it then reports."""
    try:
        return str(json.loads(file.read_bytes())["type"])
    except (OSError, ValueError, KeyError, TypeError):
        return None


def _has_own_identity() -> bool:
    return any(map(_OWN_IDENTITY.fullmatch, os.environ))


def credentials_file() -> Path | None:
    """The file of the application default credentials; None for the account of the machine."""
    if named := os.environ.get("GOOGLE_APPLICATION_CREDENTIALS"):
        return Path(named)
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    file = Path(folder, "application_default_credentials.json")
    return file if os.path.isfile(file) else None
