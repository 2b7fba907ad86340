"""Checks the places that users name for shuffled rows: stores, and spill folders."""

from __future__ import annotations

import logging
import os
from functools import lru_cache
from typing import TypeAlias
from urllib.parse import unquote, urlsplit

from laminar.errors import ConfigError
from laminar.storage.cloud.names import is_remote
from laminar.storage.collapsed_uri import check_not_collapsed
from laminar.support.redaction import with_escaped_password

_log = logging.getLogger(__name__)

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
    check_not_collapsed(text, argument)
    return os.path.abspath(os.path.expanduser(text))


def warn_if_uri(folder: object) -> bool:
    """Return whether an entry of ``spill_dir`` is a URI, which the caller then skips."""
    if not (isinstance(folder, str) and "://" in folder):
        return False
    _warn_once(folder.partition("://")[0])
    return True


@lru_cache
def _warn_once(scheme: str) -> None:
    _log.warning(
        "spill_dir takes only local folders, so its %s:// URI is ignored. To keep shuffled rows in "
        "a bucket, pass shuffle_store= (--shuffle-store) to a job, or store= to write_shuffle",
        scheme,
    )
