"""Removes the credentials of URIs from text that is stored or shown.

Invariant: what remains of a URI names the same location, and does not change when its credentials
are rotated. It can therefore identify an input in a checkpoint.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote

_AZURE: Final = "az|abfss?"
_BUCKETS: Final = f"s3a?|gs|gcs|{_AZURE}"

# Secret keys are often pasted with their slashes unescaped, so a password extends to the first @,
# and on to the last one before the path. Bucket URIs have no port, which would look the same.
# A space after an @ may instead end the URI within a sentence: it is taken for part of the password
# unless punctuation precedes it and no path follows. pathlib reduces :// to one slash.
_CREDENTIALS: Final = re.compile(
    rf"""(?: \b(?P<bucket>{_BUCKETS}) | (?<=\w) )
    (?P<slashes> :// | (?(bucket) | (?: (?<=http) | (?<=https) ) ) :/ )
    (?P<user> [^/@:?\[\s]* ) :
    (?P<password>
        (?(bucket) (?!\s)[^@\n]* | (?!\d+[/?])[^@\s]* )
        (?: @[^/@?\s]* (?=@)
          | (?(bucket) @[^/@?\s'"]* (?<![:,;.)]) [ ][^/@?\n]* (?=@) | (?!) )
          | (?(bucket) @[^/@?\n]* (?=@[\w.-]+/) | (?!) )
        )*
    ) @""",
    re.IGNORECASE | re.VERBOSE,
)
_QUERY: Final = re.compile(
    rf"""((?:://|\b(?i:{_BUCKETS}|https?):/)[^?\n]*)\?([^\s'"]+?)(?=[:,;.)]*(?:[\s'"]|$))"""
)
_SECRET_PARAMETER: Final = re.compile(
    r"[\w.-]*(secret|password|token|credential|signature|key|key.?id)=", re.IGNORECASE
)
_SIGNED: Final = re.compile(r"(^|&)sig=")

_SECRET_NAME: Final = (
    r"secret|passw(?:or)?d|pwd|token|credential|connection_string|authorization|key_id"
    r"|(?:api|access|account|storage|private)[_-]?key"
)
_ASSIGNED_SECRET: Final = re.compile(
    rf"""( (?:{_SECRET_NAME}) \w{{0,40}} )
    (?: ( ["']?[ ]{{0,9}}[=:][ ]{{0,9}} | [ ]{{1,9}} ) (?: '(?:[^'\n]|'')*' | "[^"\n]*" )
      | ( = ) [^\s'",;&)]+ )""",
    re.IGNORECASE | re.VERBOSE,
)
_BEARER: Final = re.compile(r"(?<=Bearer )[\w.~+/=-]{8,}")
_HIDDEN: Final = "***"
SECRET_LENGTH_MIN: Final = 8
"""A shorter value of a variable, such as ``true``, also occurs by chance."""


def secret_values(environment: Mapping[str, str]) -> list[str]:
    """The values of the variables that are named like secrets, longest first."""
    values = (
        value
        for name, value in environment.items()
        if re.search(_SECRET_NAME, name, re.IGNORECASE) and name not in ("PWD", "OLDPWD")
    )
    return sorted((value for value in values if len(value) >= SECRET_LENGTH_MIN), key=len)[::-1]


def for_sharing(text: str, secrets: Iterable[str]) -> str:
    """:func:`without_secrets` for queries and tracebacks, which can assign a secret to a name."""
    text = without_secrets(text)
    for secret in secrets:
        text = text.replace(secret, _HIDDEN)
    return _BEARER.sub(_HIDDEN, _ASSIGNED_SECRET.sub(rf"\1\2\3{_HIDDEN}", text))


def without_secrets(text: str) -> str:
    """``text`` without the passwords, access keys and tokens of the URIs in it."""
    if ":/" not in text:
        return text
    return _QUERY.sub(_public_query, _CREDENTIALS.sub(_public_user, text))


def with_escaped_password(uri: str) -> str:
    """``uri`` as a parser needs it: one would take the start of ``se/cret`` for the host."""
    found = _CREDENTIALS.match(uri)
    if found is None:
        return uri
    start, end = found.span("password")
    return uri[:start] + quote(found["password"], safe="%") + uri[end:]


def _public_user(found: re.Match[str]) -> str:
    scheme = found["bucket"] or ""
    is_container = found["user"] and re.fullmatch(_AZURE, scheme, re.IGNORECASE)
    start = scheme + found["slashes"]
    return f"{start}{found['user']}@" if is_container else start


def _public_query(found: re.Match[str]) -> str:
    place, query = found.groups()
    if _SIGNED.search(query):  # all parameters of a shared access signature are renewed with it
        return place
    kept = "&".join(part for part in query.split("&") if not _SECRET_PARAMETER.match(part))
    return f"{place}?{kept}" if kept else place
