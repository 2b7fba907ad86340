"""Azure storage accounts: resolves names and credentials as Azure's own tools do."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from laminar.errors import ConfigError
from laminar.support.redaction import with_escaped_password

SCHEMES: Final = ("az", "abfs", "abfss")
DOMAIN: Final = ".core.windows.net"


@dataclass(frozen=True, slots=True)
class AzurePlace:
    """A container of an account, and a path in it."""

    account: str
    container: str
    path: str
    endpoint: str = ""
    """The service endpoint, if not in the public cloud: ``http://127.0.0.1:10000/account``."""
    key: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    """A shared access signature. Without it or a key, the default credential chain is used."""


def azure_place(uri: str) -> AzurePlace:
    """Parse ``az://container/path`` or ``abfss://container@account.dfs.core.windows.net/``.

    Other settings come from ``AZURE_STORAGE_CONNECTION_STRING``, or from ``AZURE_STORAGE_ACCOUNT``
    and ``AZURE_STORAGE_KEY`` or ``AZURE_STORAGE_SAS_TOKEN``. Raises
    :class:`~laminar.errors.ConfigError` if no account is specified.
    """
    parts = urlsplit(with_escaped_password(uri))
    connection = _connection(os.environ.get("AZURE_STORAGE_CONNECTION_STRING", ""))
    container, host = parts.username, parts.hostname or ""
    account = host.partition(".")[0]
    if not container:
        container, account = host, connection.get("AccountName") or _variable("ACCOUNT")
    if connection.get("AccountName", account) != account:
        connection = {}  # its endpoint would lead to another account's container of that name
    if not account:
        raise ConfigError(
            f"{uri} names no storage account: set AZURE_STORAGE_ACCOUNT, or write "
            f"abfss://{container}@ACCOUNT.dfs{DOMAIN}/"
        )
    return AzurePlace(
        account,
        container,
        unquote(parts.path).strip("/"),
        _endpoint(account, host if parts.username else "", connection),
        unquote(parts.password or "") or connection.get("AccountKey") or _variable("KEY") or None,
        connection.get("SharedAccessSignature") or _variable("SAS_TOKEN") or None,
    )


def arrow_options(place: AzurePlace) -> dict[str, Any]:
    """The arguments of ``pyarrow.fs.AzureFileSystem``."""
    options: dict[str, Any] = {"account_name": place.account}
    if place.key:
        options["account_key"] = place.key
    elif place.token:
        options["sas_token"] = "?" + place.token.removeprefix("?")
    if place.endpoint:
        endpoint = urlsplit(place.endpoint)
        for service in ("blob", "dfs"):
            # Arrow puts the account before an authority that starts with a dot, else in the path.
            authority = endpoint.netloc
            if not endpoint.path.strip("/") and authority.startswith(f"{place.account}."):
                authority = authority.removeprefix(place.account).replace(".blob.", f".{service}.")
            options[f"{service}_storage_authority"] = authority
            options[f"{service}_storage_scheme"] = endpoint.scheme
    return options


def azure_settings(place: AzurePlace) -> dict[str, str]:
    """The same settings, named as ``obstore`` and ``deltalake`` do."""
    found = {
        "azure_storage_account_name": place.account,
        "azure_storage_account_key": place.key,
        "azure_storage_sas_key": None if place.key else place.token,
        "azure_storage_endpoint": place.endpoint,
        "azure_allow_http": "true" if place.endpoint.startswith("http://") else None,
    }
    return {name: value for name, value in found.items() if value}


def _endpoint(account: str, host: str, connection: dict[str, str]) -> str:
    """The blob endpoint, unless it is that of the public cloud."""
    if endpoint := connection.get("BlobEndpoint") or _variable("ENDPOINT"):
        return endpoint.rstrip("/")
    suffix = "".join(host.split(".", 2)[2:]) or connection.get("EndpointSuffix")
    if not suffix or f".{suffix}" == DOMAIN:
        return ""
    return f"{connection.get('DefaultEndpointsProtocol', 'https')}://{account}.blob.{suffix}"


def _variable(name: str) -> str:
    """Tools disagree on whether it is ``AZURE_STORAGE_KEY`` or ``AZURE_STORAGE_ACCOUNT_KEY``."""
    longer = {"ACCOUNT": "ACCOUNT_NAME", "KEY": "ACCOUNT_KEY"}.get(name, name)
    return os.environ.get(f"AZURE_STORAGE_{name}") or os.environ.get(f"AZURE_STORAGE_{longer}", "")


def _connection(text: str) -> dict[str, str]:
    return dict(part.split("=", 1) for part in text.split(";") if "=" in part)
