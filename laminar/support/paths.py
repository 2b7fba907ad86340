"""The one rule for the paths that users give: ``~`` is the home folder, ``..`` follows links.

A path is expanded once, where its argument enters. Expanding it again could turn a folder that is
really named ``~`` into the home folder.
"""

from __future__ import annotations

import os
import re
from typing import Final

from laminar.errors import ConfigError
from laminar.support.redaction import without_secrets

_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
COLLAPSED_URI: Final = re.compile(r"(s3a?|gs|gcs|az|abfss?|https?):/(?!/)", re.IGNORECASE)
_STORAGE_URI: Final = re.compile(
    r"(s3a?|gs|gcs|az|abfss?|file|hdfs|viewfs|hf|fsspec\+\w+)://", re.IGNORECASE
)
_SECRET_SETTING: Final = re.compile(
    r"""(^|[;&?\s]) (pass(word|wd)|pwd) \s*=
    | [;&?] [\w .-]* (pass(word|wd)?|pwd|secret|token|key|sig(nature)?|auth) \s*=
    | -----BEGIN[ ]""",
    re.IGNORECASE | re.VERBOSE,
)
_CONNECTION_STRING: Final = re.compile(
    r"""[^/]* ://                              # jdbc:mysql://host, or a mistyped scheme
    | ([^/.~][^/]*//|//)? [^/@:]* : [^@]+ @    # user:password@host
    | [\w ]+ = [^;]* ; [\w ]+ =                # Host=host;Database=name
    | (host|dbname|server|dsn|data[ ]source) [ ]* = [^/]* [ ] \w+ [ ]* =  # host=host user=name
    | [a-z0-9+/]{43} = $                       # a key in place of its file
    """,
    re.IGNORECASE | re.VERBOSE,
)


def is_uri(name: str) -> bool:
    """Whether ``name`` is a URI rather than a local path."""
    return _URI.match(name) is not None


def absolute_path(name: str | os.PathLike[str]) -> str:
    """Like ``os.path.abspath``, which names another file if ``..`` follows a symbolic link.

    Links stay in the path wherever possible, because plans and manifests store these names.
    """
    start, dots, rest = f"{os.fspath(name)}/".rpartition("/../")
    parent = start + dots
    if dots and os.path.realpath(parent) != os.path.realpath(os.path.abspath(parent)):
        name = f"{os.path.realpath(parent)}/{rest}"
    return os.path.abspath(name)


def user_path(given: str | os.PathLike[str], argument: str = "a location") -> str:
    """A path that means the same in every working directory; a URI is returned unchanged.

    See :func:`expanded` for the error.
    """
    name = expanded(given, argument)
    return name if is_uri(name) else absolute_path(name)


def expanded(given: str | os.PathLike[str], argument: str) -> str:
    """``given`` with ``~`` expanded. Raises ``ConfigError`` if it is a connection string.

    Such text would become the name of a file, and errors would show its password.
    """
    name = os.path.expanduser(given)
    if is_connection_string(name) and not os.path.lexists(name):
        check_not_collapsed(name, argument)
        raise ConfigError(
            f"{argument} looks like a connection string or a credential, so it is not shown: "
            "pass a path, or a URI such as s3://bucket/folder. For a local name of that form, "
            "create it first"
        )
    return name


def check_not_collapsed(name: str, argument: str) -> None:
    """Raise ``ConfigError`` for a URI that ``pathlib`` has reduced to one slash: ``s3:/bucket``.

    Writing to it would create a local folder, named after the credentials if the URI has any.
    """
    if found := COLLAPSED_URI.match(name):
        raise ConfigError(
            f"{argument} must be a local path or a URI, but has one slash after its scheme: {name} "
            f"(write {found[1]}://, and pass a URI as a string, not as a pathlib.Path; for a local "
            f"folder, write ./{found[0]})"
        )


def is_connection_string(name: str) -> bool:
    """Whether ``name`` may have a secret, and is not a URI from which that can be removed."""
    public = without_secrets(name)
    if _STORAGE_URI.match(name):  # the names of objects can have any punctuation
        return _SECRET_SETTING.search("".join(public.partition("?")[1:])) is not None
    if _SECRET_SETTING.search(public):
        return True
    if is_uri(name):
        return "@" in public
    return public != name or _CONNECTION_STRING.match(name) is not None
