"""Checks the stores that users name for shuffled rows."""

from __future__ import annotations

import os
from typing import TypeAlias
from urllib.parse import unquote, urlsplit

from laminar.config.places import writable_place
from laminar.errors import ConfigError
from laminar.storage.cloud.names import is_remote
from laminar.support.redaction import with_escaped_password

StorePath: TypeAlias = str | os.PathLike[str]


def checked_store(store: StorePath, argument: str = "store") -> str:
    """Return ``store`` as an absolute path or a URI. Raises ``ConfigError``."""
    text = os.fspath(store)
    if not text or "\0" in text:
        raise ConfigError(
            f"{argument} must be a shared folder, or a URI like s3://bucket/folder, got {text!r}"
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
