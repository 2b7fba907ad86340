"""Removes the credentials of URIs from text that is stored or shown.

Invariant: what remains of a URI names the same location, and does not change when its credentials
are rotated. It can therefore identify an input in a checkpoint.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import wraps
from typing import Final, TypeVar
from urllib.parse import quote

_Class = TypeVar("_Class", bound=type)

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


def without_secrets(text: str) -> str:
    """``text`` without the passwords, access keys and tokens of the URIs in it."""
    if ":/" not in text:
        return text
    return _QUERY.sub(_public_query, _CREDENTIALS.sub(_public_user, text))


def redacted_repr(kind: _Class) -> _Class:
    """Decorate a class whose ``repr`` may show a URI. Put it above ``@dataclass``.

    Unlike a field with ``repr=False``, this keeps the location visible, and changes no digest. A
    function of the user is shown by name, because its bound arguments may be credentials.
    """
    full_repr = kind.__repr__

    @wraps(full_repr)
    def redacted(self: object) -> str:
        text = full_repr(self)  # type: ignore[call-arg]
        for function in _functions_in(self):
            named = getattr(function, "func", function)  # that of a `partial`
            name = getattr(named, "__qualname__", type(named).__qualname__)
            text = text.replace(repr(function), f"<function {name}>")
        return without_secrets(text)

    kind.__repr__ = redacted  # type: ignore[assignment, method-assign]
    return kind


def _functions_in(value: object) -> Iterator[object]:
    for name in getattr(type(value), "__dataclass_fields__", ()):
        if not callable(member := getattr(value, name, None)):
            yield from _functions_in(member)
        elif not isinstance(member, type):
            yield member


def redact_causes(error: BaseException | None) -> None:
    """Remove the credentials from the messages of ``error`` and of the errors that led to it."""
    unvisited, visited = [error], set()
    while unvisited:
        if (cause := unvisited.pop()) is None or id(cause) in visited:
            continue
        visited.add(id(cause))
        unvisited += [cause.__cause__, cause.__context__]
        if isinstance(cause, BaseExceptionGroup):
            unvisited += cause.exceptions
        if any(map(_has_secret, cause.args)):
            cause.args = tuple(
                without_secrets(part) if _has_secret(part) else part for part in cause.args
            )
        if isinstance(cause, OSError):  # its message does not come from the arguments
            for name in ("strerror", "filename", "filename2"):
                if _has_secret(text := getattr(cause, name)):
                    setattr(cause, name, without_secrets(text))


def _has_secret(part: object) -> bool:
    return isinstance(part, str) and without_secrets(part) != part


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
