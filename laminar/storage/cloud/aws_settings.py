"""S3 settings from the URI, the environment and the profile, in that order of precedence."""

from __future__ import annotations

import configparser
import os
import re
import shlex
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from laminar.errors import ConfigError
from laminar.support.redaction import with_escaped_password

ENDPOINT: Final = "aws_endpoint_url"
_SCHEMES: Final = ("s3://", "s3a://")
_TEMPORARY: Final = ("role_arn", "sso_session", "sso_start_url", "credential_process")
_S3_ENDPOINT: Final = "s3.endpoint_url"
_NESTED_ENDPOINT: Final = re.compile(r"^\s*endpoint_url\s*=\s*(\S+)", re.MULTILINE)
CREDENTIALS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


def aws_settings(uri: str) -> dict[str, str]:
    """The settings for ``uri``, named as in ``obstore`` and ``deltalake``; empty if not S3.

    Raises :class:`~laminar.errors.ConfigError` when the profile cannot be read.
    """
    if not uri.lower().startswith(_SCHEMES):
        return {}
    parts = urlsplit(with_escaped_password(uri))
    given = endpoint_of(parts)
    identity = _has_identity(parts)
    profile = _profile(needed=not identity)
    region = given.get("region_name") or _variable("AWS_REGION", "AWS_DEFAULT_REGION")
    region = region or profile.get("region", "")
    endpoint = given.get("endpoint_url") or _configured_endpoint(profile, region)
    found: dict[str, str | None] = {ENDPOINT: endpoint, "aws_region": region}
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
    if not uri.lower().startswith(_SCHEMES) or _has_identity(urlsplit(with_escaped_password(uri))):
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


def _configured_endpoint(profile: dict[str, str], region: str) -> str:
    """The endpoint that AWS's SDKs choose for S3; empty for that of AWS."""
    # Only obstore and deltalake read AWS_ENDPOINT, and the profile must not override it.
    if _variable("AWS_ENDPOINT"):
        return ""
    endpoint = _variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
    endpoint = endpoint or profile.get(_S3_ENDPOINT) or profile.get("endpoint_url", "")
    ignore = _variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
    if (
        endpoint
        and (ignore or profile.get("ignore_configured_endpoint_urls", "")).lower() == "true"
    ):
        # Some clients would use it all the same, unless they are given another one.
        domain = "amazonaws.com.cn" if region.startswith("cn-") else "amazonaws.com"
        return f"https://s3.{region or 'us-east-1'}.{domain}"
    return endpoint


def _variable(*names: str) -> str:
    return next(filter(None, map(os.environ.get, names)), "")


def _profile(*, needed: bool) -> dict[str, str]:
    """The current profile, with the S3 endpoint of its ``services`` section."""
    name = profile_name()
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
    sections = {_words(header): parser[header] for header in parser.sections()}
    found = [sections[header] for header in (("profile", name), (name,)) if header in sections]
    if needed and not found and name != "default":
        raise ConfigError(f"AWS_PROFILE is {name!r}, which is not in {' or '.join(files)}")
    profile = {key: value for section in found for key, value in section.items()}
    services = sections.get(("services", profile.get("services", "")))
    if services and (endpoint := _NESTED_ENDPOINT.search(services.get("s3", ""))):
        profile[_S3_ENDPOINT] = endpoint[1]
    return profile


def profile_name() -> str:
    """The name of the current profile."""
    return _variable("AWS_DEFAULT_PROFILE", "AWS_PROFILE") or "default"


def _words(section: str) -> tuple[str, ...]:
    """The kind and the name of a section such as ``[profile "my lake"]``, or only its name."""
    kind, _, name = section.partition(" ")
    if kind not in ("profile", "services"):
        return (section,)
    try:
        return (kind, " ".join(shlex.split(name)))
    except ValueError:  # an apostrophe
        return (kind, name)
