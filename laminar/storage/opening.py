"""Opens the store that a setting names."""

from __future__ import annotations

import os
from pathlib import Path

from laminar.config.arguments import checks_arguments
from laminar.config.places import check_not_stranded, writable_place
from laminar.storage.cloud.object_store import ObjectStore
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import Store
from laminar.support.paths import is_uri


@checks_arguments()
def open_store(where: str | Path | Store) -> Store:
    """Open the store in a folder (``state/``) or a bucket (``s3://bucket/folder``).

    A :class:`Store` is returned unchanged. Raises :class:`~laminar.errors.ConfigError` for an
    unsupported location.
    """
    if not isinstance(where, str | os.PathLike):
        return where
    check_not_stranded(where, "the store")
    place = writable_place(where, "the store")
    return ObjectStore(place) if is_uri(place) else FolderStore(place)
