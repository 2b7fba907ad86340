"""Passes the settings and credentials of a URI to each client library.

Invariant: Arrow, ``obstore``, ``deltalake`` and ``pyiceberg`` reach the same service with the same
identity as the SDK that uploads. Each of them alone would ignore some settings.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from laminar.errors import ConfigError
from laminar.storage.cloud.aws_settings import (
    CREDENTIALS,
    ENDPOINT,
    aws_settings,
    uses_temporary_credentials,
)
from laminar.storage.cloud.azure_account import (
    AZURE_SCHEMES,
    arrow_options,
    azure_place,
    azure_settings,
    needs_azure_token,
)
from laminar.storage.cloud.environment import client_context
from laminar.storage.cloud.gcs_settings import gcs_settings, needs_google_token
from laminar.storage.cloud.obstore_clients import (
    CLIENTS_MAX,
    NO_RETRIES,
    claim_obstore,
    serves_azure,
    timeouts,
)
from laminar.storage.cloud.tokens import (
    azure_token,
    forget_tokens,
    provide_aws_credentials,
    provide_azure_token,
    provide_google_token,
)
from laminar.support.paths import absolute_path, is_connection_string, is_uri
from laminar.support.redaction import with_escaped_password, without_secrets

if TYPE_CHECKING:
    import pyarrow.fs as pafs

ALIASES: Final = {"s3a": "s3", "gcs": "gs"}

BUCKET_SCHEMES: Final = tuple(f"{scheme}://" for scheme in ("s3", "gs", *ALIASES, *AZURE_SCHEMES))
_S3_VARIABLE: Final = "AWS_ENDPOINT_URL_S3"

_TIMEOUTS_S: Final[dict[str, Any]] = {"connect_timeout": 5, "request_timeout": 30}
"""By default, a response that pauses for three seconds counts as lost."""

_CLIENT_VARIABLES: Final = (
    *("allow_http", "allow_invalid_certificates", "http1_only", "http2_only", "user_agent"),
    *("proxy_url", "proxy_ca_certificate", "proxy_excludes", "randomize_addresses"),
    *("connect_timeout", "read_timeout", "timeout", "pool_idle_timeout", "pool_max_idle_per_host"),
)
"""``obstore`` ignores variables such as ``AWS_PROXY_URL`` once it is given any client option."""

_KNOWN_OPTIONS: Final = {"endpoint_override", "scheme", "region"}

_ARROW_NAMES: Final = {
    ENDPOINT: "endpoint_override",
    "aws_region": "region",
    "aws_access_key_id": "access_key",
    "aws_secret_access_key": "secret_key",
    "aws_session_token": "session_token",
}

_ICEBERG_NAMES: Final = {
    ENDPOINT: "s3.endpoint",
    "aws_region": "s3.region",
    "aws_access_key_id": "s3.access-key-id",
    "aws_secret_access_key": "s3.secret-access-key",
    "aws_session_token": "s3.session-token",
    "google_base_url": "gcs.service.host",
    "account_name": "adls.account-name",
    "account_key": "adls.account-key",
    "sas_token": "adls.sas-token",
    "blob_storage_authority": "adls.blob-storage-authority",
    "blob_storage_scheme": "adls.blob-storage-scheme",
    "dfs_storage_authority": "adls.dfs-storage-authority",
    "dfs_storage_scheme": "adls.dfs-storage-scheme",
}


class S3Address(NamedTuple):
    """An object, and the settings of its bucket, which include the region."""

    bucket: str
    key: str
    settings: dict[str, str]


def s3_address(uri: str) -> S3Address | None:
    """None for another service, or if the URI has options that only Arrow knows."""
    root, bucket, key = divided(uri)
    options = dict(parse_qsl(root.partition("?")[2]))
    if not (root.startswith("s3://") and bucket and options.keys() <= _KNOWN_OPTIONS):
        return None
    settings, region = aws_settings(root) | _temporary_credentials(root), options.get("region")
    if ENDPOINT in settings:
        region = settings.get("aws_region", "us-east-1")
    return S3Address(bucket, key, settings | {"aws_region": region or _region(bucket)})


def arrow_filesystem(uri: str) -> tuple[pafs.FileSystem, str]:
    """Arrow's file system for ``uri``, and the path on it.

    A process keeps one client for each store, until its credentials change: call this for each
    attempt. An S3 client leaves all retries to :mod:`.retries`.
    """
    if is_azure(uri):
        place = azure_place(uri)
        kind = "blobs" if serves_azure(place) else "az"
        account = (("account", replace(place, container="", path="")),)
        return _client(kind, account, client_context()), f"{place.container}/{place.path}"
    root, bucket, key = divided(uri)
    if not (root.startswith(("s3://", "gs://")) and bucket):
        return _from_uri(_canonical(uri))
    path = f"{bucket}/{key}".rstrip("/")
    if address := s3_address(uri):
        known = address.settings
        given = tuple((new, known[old]) for old, new in _ARROW_NAMES.items() if old in known)
        return _client("s3", given, client_context()), path
    settings = aws_settings(root) | _temporary_credentials(root)
    if ENDPOINT in settings and "endpoint_override=" not in root:
        protocol, _, server = settings[ENDPOINT].rpartition("://")
        root += f"&scheme={protocol or 'https'}&endpoint_override={server}"
    if ENDPOINT in settings and "aws_region" in settings and "region=" not in root:
        root += f"&region={settings['aws_region']}"
    return _client(root, tuple(settings.items()), client_context()), path


def service_of(uri: str) -> object:
    """Equal for URIs that have one address, whatever their buckets."""
    root, host, _ = divided(uri)
    scheme, query = root.partition("://")[0], root.partition("?")[2]
    is_account = scheme in AZURE_SCHEMES and "@" in root
    names_server = is_account or scheme not in ("s3", "gs", *AZURE_SCHEMES)
    return scheme, host if names_server else "", query, client_context()


def obstore_agrees(settings: dict[str, str]) -> bool:
    """Whether ``obstore`` would use the same endpoint as Arrow."""
    return not (_is_overridden(settings) or os.environ.get("AWS_ENDPOINT"))


def divided(uri: str) -> tuple[str, str, str]:
    """The URI of the bucket with all options, the bucket, and the key."""
    scheme, _, rest = _canonical(uri).partition("://")
    address, question, query = rest.partition("?")
    host, _, key = address.partition("/")
    return f"{scheme}://{host}{question}{query}", host.rpartition("@")[2], unquote(key).rstrip("/")


def forget_clients() -> None:
    """Make the next request refresh its credentials."""
    forget_tokens()
    _client.cache_clear()


@lru_cache(maxsize=CLIENTS_MAX)
def _client(kind: str, settings: tuple[tuple[str, Any], ...], _context: object) -> pafs.FileSystem:
    """``kind`` is ``s3``, ``az``, ``blobs``, or a URI with options that only Arrow knows."""
    import pyarrow.fs as pafs

    options = dict(settings)
    if kind == "blobs":
        from laminar.storage.cloud.azure_files import AzureFiles

        return AzureFiles(options["account"])
    if kind == "az":
        return pafs.AzureFileSystem(**arrow_options(options["account"]))
    if kind != "s3":
        return _from_uri(kind)[0]
    strategy: Any = pafs.AwsDefaultS3RetryStrategy(0)
    return pafs.S3FileSystem(**options, retry_strategy=strategy, **_TIMEOUTS_S)


def _from_uri(uri: str) -> tuple[pafs.FileSystem, str]:
    import pyarrow.fs as pafs

    try:  # Arrow accepts only ASCII without spaces
        return pafs.FileSystem.from_uri(quote(uri, safe="%/:?@&=+$,;!*'()[]"))
    except ValueError as error:  # it quotes the URI, and a traceback would show it as the cause
        raise type(error)(without_secrets(str(error))) from None


def open_obstore(uri: str) -> Any:
    """The ``obstore`` store of ``uri``; it refreshes temporary credentials."""
    import obstore

    settings = _settings(uri)
    if _is_overridden(settings):  # a store that was given the setting could not be pickled
        raise ConfigError(
            f"{uri} is at {settings[ENDPOINT]}, but obstore would use {_S3_VARIABLE}: unset that "
            "variable, or name it AWS_ENDPOINT_URL"
        )
    claim_obstore()
    http = [settings.pop(name) for name in list(settings) if name.endswith("allow_http")]
    # A copy of the store on another machine must find the credentials of that machine.
    settings.pop("google_application_credentials", None)
    is_temporary = bool(_temporary_credentials(uri))
    service = "AZURE" if is_azure(uri) else "GOOGLE" if _is_gcs(uri) else "AWS"
    variables = {name: os.environ.get(f"{service}_{name.upper()}") for name in _CLIENT_VARIABLES}
    given = {name: value for name, value in variables.items() if value}
    options: dict[str, Any] = {
        "config": settings or None,
        "client_options": timeouts() | given | ({"allow_http": "true"} if http else {}),
        "retry_config": NO_RETRIES if uri.lower().startswith(BUCKET_SCHEMES) else None,
        "credential_provider": provide_aws_credentials if is_temporary else token_provider(uri),
    }
    return obstore.store.from_url(_plain(uri), **options)


def token_provider(uri: str) -> Callable[[], Any] | None:
    """The provider for a store on Google or Azure, unless ``obstore`` finds the identity itself."""
    if is_azure_account(uri) and needs_azure_token(azure_place(uri)):
        return provide_azure_token
    return provide_google_token if _is_gcs(uri) and needs_google_token(uri) else None


def delta_options(location: str) -> dict[str, Any]:
    """``table_uri`` and ``storage_options`` of ``deltalake`` for a table's folder or URI.

    Temporary credentials are not refreshed: open the table again before a late commit.
    """
    if location.lower().startswith("file://") and "/../" in location:
        location = unquote(urlsplit(location).path)  # deltalake would remove link/.. from a URI
    if not is_uri(location):  # deltalake would expand a tilde
        return {"table_uri": absolute_path(location)}
    options = _settings(location) | _temporary_credentials(location)
    if is_azure_account(location) and needs_azure_token(azure_place(location)):
        options["azure_storage_token"] = azure_token()
    if _is_overridden(options):
        options[_S3_VARIABLE.lower()] = options[ENDPOINT]
    return {"table_uri": _plain(location), "storage_options": options or None}


def iceberg_properties(uri: str) -> dict[str, str]:
    """File I/O properties of ``pyiceberg`` for ``uri``; defaults for those of its catalog."""
    if is_azure(uri):
        settings = arrow_options(azure_place(uri))
    elif _is_gcs(uri):
        settings = gcs_settings(uri)
    else:
        settings = aws_settings(uri) | _temporary_credentials(uri)
        if ENDPOINT in settings:  # without a region, pyiceberg asks AWS about the bucket
            settings.setdefault("aws_region", "us-east-1")
    return {new: settings[old] for old, new in _ICEBERG_NAMES.items() if old in settings}


def open_catalog(name: str) -> Any:
    """Load the catalog ``name`` from PyIceberg's settings. The caller closes it."""
    from pyiceberg.catalog import load_catalog
    from pyiceberg.utils.config import Config

    uri = str((Config().get_catalog_config(name) or {}).get("uri", ""))
    if "://" not in uri and is_connection_string(uri):  # PyIceberg's error would quote it
        raise ConfigError(f"the uri of the Iceberg catalog {name} must start with a scheme")
    return with_profile_endpoint(load_catalog(name))


def with_profile_endpoint(catalog: Any) -> Any:
    """Make a PyIceberg catalog keep metadata at the profile's endpoint, unless it has its own."""
    # A table that is not on S3 needs no profile; for one that is, opening it reports the error.
    with suppress(ConfigError):
        settings = aws_settings("s3://")
        if ENDPOINT in settings:
            catalog.properties.setdefault("s3.endpoint", settings[ENDPOINT])
            region = catalog.properties.get("client.region") or settings.get("aws_region")
            catalog.properties.setdefault("s3.region", region or "us-east-1")
    return catalog


def _settings(uri: str) -> dict[str, str]:
    if _is_gcs(uri):
        return gcs_settings(uri)
    return azure_settings(azure_place(uri)) if is_azure_account(uri) else aws_settings(uri)


def _is_overridden(settings: dict[str, str]) -> bool:
    """Whether ``obstore`` and ``deltalake`` would prefer a variable to the given endpoint."""
    given, variable = settings.get(ENDPOINT), os.environ.get(_S3_VARIABLE)
    return bool(given and variable and given.rstrip("/") != variable.rstrip("/"))


def is_azure_account(uri: str) -> bool:
    """Whether ``uri`` is on Azure, and ``obstore`` and ``deltalake`` are not set to an emulator."""
    emulator = os.environ.get("AZURE_STORAGE_USE_EMULATOR", "").lower()
    return is_azure(uri) and emulator not in ("true", "1", "yes", "y", "on")


def _temporary_credentials(uri: str) -> dict[str, str]:
    # Reading needs no extra; without botocore, Arrow resolves the profile itself.
    if not uses_temporary_credentials(uri) or find_spec("botocore") is None:
        return {}
    from laminar.storage.cloud.aws_session import profile_credentials

    found = zip(CREDENTIALS, profile_credentials(), strict=True)
    return {name: value for name, value in found if value}


@lru_cache
def _region(bucket: str) -> str:
    import pyarrow.fs as pafs

    return pafs.resolve_s3_region(bucket)


def is_azure(uri: str) -> bool:
    """Whether ``uri`` has a scheme of Azure."""
    scheme, separator, _ = uri.partition("://")
    return bool(separator) and scheme.lower() in AZURE_SCHEMES


def _is_gcs(uri: str) -> bool:
    return uri.lower().startswith(("gs://", "gcs://"))


def _canonical(uri: str) -> str:
    scheme, separator, rest = with_escaped_password(uri).partition("://")
    return f"{ALIASES.get(scheme.lower(), scheme.lower())}://{rest}" if separator else uri


def _plain(uri: str) -> str:
    """``uri`` without the parts that are passed as settings."""
    if is_azure_account(uri):
        place, uri = azure_place(uri), without_secrets(uri)
        return f"az://{place.container}{urlsplit(uri).path}" if place.endpoint else uri
    uri = _canonical(uri)
    if not uri.startswith(("s3://", "gs://")):
        return uri
    parts = urlsplit(uri)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"
