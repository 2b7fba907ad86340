"""Azure storage accounts: resolves names and credentials as Azure's own tools do."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from laminar.errors import ConfigError
from laminar.storage.cloud.environment import is_installed
from laminar.support.redaction import with_escaped_password

AZURE_SCHEMES: Final = ("az", "abfs", "abfss")
DOMAIN: Final = ".core.windows.net"

_EMULATOR: Final = {
    "accountname": "devstoreaccount1",
    "accountkey": (
        "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
    ),
    "blobendpoint": "http://127.0.0.1:10000/devstoreaccount1",
}
"""What ``UseDevelopmentStorage=true`` stands for. Microsoft publishes this key."""

_ACCOUNT_ENDPOINT: Final = re.compile(
    r"""\w+:// (?: (?P<in_host> [a-z0-9]+ ) (?:\.\w+)? \.blob\. [^/]+
                | (?: localhost | [\d.]+ ) (?::\d+)? / (?P<in_path> [^/]+ ) )""",
    re.VERBOSE,
)
"""An endpoint that names its account: one of Azure, or one of an emulator."""

_OWN_IDENTITY: Final = re.compile(
    r"AZURE_(STORAGE_(ACCESS_KEY|MASTER_KEY|SAS_KEY|TOKEN|CLIENT_\w+)|CLIENT_SECRET|USE_AZURE_CLI"
    r"|FEDERATED_TOKEN_FILE|SKIP_SIGNATURE|CREDENTIAL_TYPE|OBJECT_ID|IDENTITY_ENDPOINT"
    r"|MSI_\w+|FABRIC_\w+)"
)
"""Variables from which ``obstore`` and ``deltalake`` get their identity by themselves."""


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

    @property
    def url(self) -> str:
        """The service endpoint, also in the public cloud."""
        return self.endpoint or f"https://{self.account}.blob{DOMAIN}"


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
        container = host
        account = connection.get("accountname") or _variable("ACCOUNT") or _alias(connection)
    if connection.get("accountname", account) != account:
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
        _endpoint(account, container, host if parts.username else "", connection),
        unquote(parts.password or "") or connection.get("accountkey") or _variable("KEY") or None,
        connection.get("sharedaccesssignature") or _variable("SAS_TOKEN") or None,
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


def needs_azure_token(place: AzurePlace) -> bool:
    """Whether Azure's SDK must get the tokens for ``obstore`` and ``deltalake``."""
    has_identity = place.key or place.token or any(map(_OWN_IDENTITY.fullmatch, os.environ))
    return not has_identity and is_installed("azure.identity")


def _endpoint(account: str, container: str, host: str, connection: dict[str, str]) -> str:
    """The blob endpoint, unless it is that of the public cloud."""
    if endpoint := connection.get("blobendpoint") or _variable("ENDPOINT"):
        endpoint, of_account = endpoint.rstrip("/"), _ACCOUNT_ENDPOINT.match(endpoint)
        # A signature for one container may come with the URL of that container.
        return (
            of_account[0] if of_account and endpoint == f"{of_account[0]}/{container}" else endpoint
        )
    suffix = "".join(host.split(".", 2)[2:]) or connection.get("endpointsuffix")
    if not suffix or f".{suffix}" == DOMAIN:
        return ""
    return f"{connection.get('defaultendpointsprotocol', 'https')}://{account}.blob.{suffix}"


def _variable(name: str) -> str:
    """Tools disagree on whether it is ``AZURE_STORAGE_KEY`` or ``AZURE_STORAGE_ACCOUNT_KEY``."""
    longer = {"ACCOUNT": "ACCOUNT_NAME", "KEY": "ACCOUNT_KEY"}.get(name, name)
    return os.environ.get(f"AZURE_STORAGE_{name}") or os.environ.get(f"AZURE_STORAGE_{longer}", "")


def _connection(text: str) -> dict[str, str]:
    """The settings of a connection string, by their names in lower case."""
    # Environment files can leave a byte order mark, quotes and line ends in the value.
    parts = (part.partition("=") for part in text.strip("\ufeff \t\r\n\"'").split(";"))
    found = {name.strip().lower(): value.strip() for name, _, value in parts if value.strip()}
    if found.get("usedevelopmentstorage", "").lower() == "true" and not _variable("ACCOUNT"):
        return _EMULATOR | found
    # The standard string of a signature has no account name.
    endpoint = _ACCOUNT_ENDPOINT.match(found.get("blobendpoint", ""))
    if endpoint:
        found.setdefault("accountname", endpoint["in_host"] or endpoint["in_path"])
    return found


def _alias(connection: dict[str, str]) -> str:
    """An account name for a custom domain, from which Arrow builds the same URLs."""
    endpoint = urlsplit(connection.get("blobendpoint", ""))
    if "sharedaccesssignature" not in connection:
        return ""
    return endpoint.path.strip("/") or (endpoint.hostname or "").partition(".")[0]
