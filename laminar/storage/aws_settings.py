"""Settings of S3 from a URI, the environment and the profile, for libraries that read only some.

Invariant: whichever library opens a URI speaks to the same service. Credentials that expire, of
roles and single sign-on, are left to each of them.
"""

from __future__ import annotations

import configparser
import os
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from laminar.errors import ConfigError

ENDPOINT: Final = "aws_endpoint_url"
_CREDENTIALS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


def aws_settings(uri: str) -> dict[str, str]:
    """Those of ``uri``, named as ``obstore`` and ``deltalake`` do; none unless it is in S3.

    Raises :class:`~laminar.errors.ConfigError` when the profile cannot be read.
    """
    if not uri.lower().startswith("s3://"):
        return {}
    parts, profile, variable = urlsplit(uri), _profile(), os.environ.get
    query = dict(parse_qsl(parts.query))
    endpoint = variable("AWS_ENDPOINT_URL_S3") or variable("AWS_ENDPOINT_URL")
    if "endpoint_override" in query:
        endpoint = f"{query.get('scheme', 'https')}://{query['endpoint_override']}"
    endpoint = endpoint or profile.get("endpoint_url", "")
    region = query.get("region") or variable("AWS_REGION") or variable("AWS_DEFAULT_REGION")
    found = {ENDPOINT: endpoint, "aws_region": region or profile.get("region")}
    if endpoint.startswith("http://"):
        found["aws_allow_http"] = "true"
    if parts.username and parts.password:
        found["aws_access_key_id"] = unquote(parts.username)
        found["aws_secret_access_key"] = unquote(parts.password)
    elif not variable("AWS_ACCESS_KEY_ID") and "role_arn" not in profile:
        found |= {name: profile.get(name) for name in _CREDENTIALS}
    return {name: value for name, value in found.items() if value}


def _profile() -> dict[str, str]:
    name = os.environ.get("AWS_PROFILE") or "default"
    files = [
        os.environ.get("AWS_CONFIG_FILE", "~/.aws/config"),
        os.environ.get("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
    ]
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read(map(os.path.expanduser, files))
    except (configparser.Error, UnicodeDecodeError):  # whose text would show secrets
        raise ConfigError(f"{' or '.join(files)} is no file of profiles: correct it") from None
    sections = [each for each in (f"profile {name}", name) if each in parser]
    if not sections and name != "default":
        raise ConfigError(f"AWS_PROFILE is {name!r}, which is not in {' or '.join(files)}")
    return {key: value for each in sections for key, value in parser[each].items()}
