"""Checks the places that users name for Laminar to write to: stores, outputs, spill folders."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final, TypeAlias, cast
from urllib.parse import unquote, urlsplit

from laminar.errors import ConfigError
from laminar.storage.cloud.names import is_remote
from laminar.support.option_names import spell
from laminar.support.paths import is_uri, user_path
from laminar.support.redaction import with_escaped_password

_COLLAPSED: Final = re.compile(r"(s3a?|gs|gcs|az|abfss?|https?):/(?!/)", re.IGNORECASE)

StorePath: TypeAlias = str | os.PathLike[str]


def checked_store(store: object, argument: str = "store") -> str:
    """Return ``store`` as an absolute path or a URI. Raises ``ConfigError``."""
    text = os.fspath(store) if isinstance(store, os.PathLike) else store
    if not isinstance(text, str) or not text or "\0" in text:
        found = repr(text) if isinstance(text, str) else type(store).__name__
        raise ConfigError(
            f"{argument} must be a shared folder, or a URI like s3://bucket/folder, got {found}"
        )
    if text.lower().startswith("file:"):
        uri = urlsplit(text, allow_fragments=False)
        if uri.netloc not in ("", "localhost") or not uri.path.startswith("/") or uri.query:
            raise ConfigError(f"{argument} must be a path, or a URI like file:///mnt/shuffle")
        text = unquote(uri.path)
    elif is_remote(text):
        from laminar.storage.cloud.clients import BUCKET_SCHEMES

        if not text.lower().startswith(BUCKET_SCHEMES):
            scheme = text.partition(":")[0]
            raise ConfigError(f"{argument} must be in s3://, gs:// or az://, got {scheme}://")
        address, question_mark, query = with_escaped_password(text).partition("?")
        return address.rstrip("/") + question_mark + query
    return writable_place(text, argument)


def writable_place(given: StorePath, argument: str) -> str:
    """Return ``given`` as an absolute path or a URI; see :func:`check_not_collapsed`."""
    check_not_collapsed(os.fspath(given), argument)
    return user_path(given)


def check_not_collapsed(name: str, argument: str) -> None:
    """Raise ``ConfigError`` for a URI that ``pathlib`` has reduced to one slash: ``s3:/bucket``.

    Writing to it would create a local folder, named after the credentials if the URI has any.
    """
    if found := _COLLAPSED.match(name):
        raise ConfigError(
            f"{argument} must be a local path or a URI, but has one slash after its scheme: {name} "
            f"(write {found[1]}://, and pass a URI as a string, not as a pathlib.Path; for a local "
            f"folder, write ./{found[0]})"
        )


def spill_folders(spill_dir: object) -> tuple[str, ...]:
    """Return the one or several folders of ``spill_dir``, absolute. Raises ``ConfigError``."""
    is_list = isinstance(spill_dir, Iterable) and not isinstance(spill_dir, str)
    folders = []
    for value in cast("Iterable[object]", spill_dir) if is_list else [spill_dir]:
        folder = os.fspath(value) if isinstance(value, os.PathLike) else value
        if not isinstance(folder, str) or not folder or "\0" in folder:
            raise ConfigError(
                f"{spell('--spill-dir')} must be one or more local folders, got {value!r}"
            )
        if is_uri(folder) or _COLLAPSED.match(folder):
            raise ConfigError(
                f"{spell('--spill-dir')} takes only local folders: to keep shuffled rows in a "
                f"bucket, pass {spell('--shuffle-store')} to a job, or `store` to write_shuffle"
            )
        folders.append(user_path(folder))
    if not folders:
        raise ConfigError(f"{spell('--spill-dir')} is an empty list: name a folder, or omit it")
    return tuple(dict.fromkeys(folders))
