"""S3 settings from the URI, the environment and the profile, in that order of precedence."""

from __future__ import annotations

import configparser
import os
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from laminar.errors import ConfigError

ENDPOINT: Final = "aws_endpoint_url"
_SCHEMES: Final = ("s3://", "s3a://")
_TEMPORARY: Final = ("role_arn", "sso_session", "sso_start_url", "credential_process")
CREDENTIALS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


def aws_settings(uri: str) -> dict[str, str]:
    """The settings for ``uri``, named as in ``obstore`` and ``deltalake``; empty if not S3.

    Raises :class:`~laminar.errors.ConfigError` when the profile cannot be read.
    """
    if not uri.lower().startswith(_SCHEMES):
        return {}
    parts = urlsplit(uri)
    given = endpoint_of(parts)
    identity = _has_identity(parts)
    profile = _profile(needed=not identity)
    endpoint = given.get("endpoint_url") or _configured_endpoint(profile)
    region = given.get("region_name") or _variable("AWS_REGION", "AWS_DEFAULT_REGION")
    found = {ENDPOINT: endpoint, "aws_region": region or profile.get("region")}
    if endpoint.startswith("http://"):
        found["aws_allow_http"] = "true"
    if parts.username and parts.password:
        found["aws_access_key_id"] = unquote(parts.username)
        found["aws_secret_access_key"] = unquote(parts.password)
    elif not identity and profile.keys().isdisjoint(_TEMPORARY):
        found |= {name: profile.get(name) for name in CREDENTIALS}
    return {name: value for name, value in found.items() if value}


def uses_temporary_credentials(uri: str) -> bool:
    """Whether ``uri`` is accessed through a role, single sign-on or ``credential_process``."""
    if not uri.lower().startswith(_SCHEMES) or _has_identity(urlsplit(uri)):
        return False
    return not _profile(needed=False).keys().isdisjoint(_TEMPORARY)


def _has_identity(uri: SplitResult) -> bool:
    return bool(uri.password or _variable("AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"))


def endpoint_of(uri: SplitResult) -> dict[str, str]:
    """The endpoint and region in the URI, if any, as ``botocore`` options."""
    given = dict(parse_qsl(uri.query))
    options = {}
    if "region" in given:
        options["region_name"] = given["region"]
    if "endpoint_override" in given:
        options["endpoint_url"] = f"{given.get('scheme', 'https')}://{given['endpoint_override']}"
    return options


def _configured_endpoint(profile: dict[str, str]) -> str:
    # Only obstore and deltalake read AWS_ENDPOINT, and the profile must not override it.
    if _variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") == "true" or _variable("AWS_ENDPOINT"):
        return ""
    return _variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL") or profile.get("endpoint_url", "")


def _variable(*names: str) -> str:
    return next(filter(None, map(os.environ.get, names)), "")


def _profile(*, needed: bool) -> dict[str, str]:
    name = os.environ.get("AWS_PROFILE") or "default"
    files = [
        os.environ.get("AWS_CONFIG_FILE", "~/.aws/config"),
        os.environ.get("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
    ]
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read(map(os.path.expanduser, files))
    except (configparser.Error, UnicodeDecodeError):  # the message could leak secrets
        raise ConfigError(
            f"{' or '.join(files)} is not a valid AWS profile file: correct it"
        ) from None
    sections = [each for each in (f"profile {name}", name) if each in parser]
    if needed and not sections and name != "default":
        raise ConfigError(f"AWS_PROFILE is {name!r}, which is not in {' or '.join(files)}")
    return {key: value for each in sections for key, value in parser[each].items()}
