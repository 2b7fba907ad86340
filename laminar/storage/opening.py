"""Opens the store that a setting names."""

from __future__ import annotations

import os
from pathlib import Path

from laminar.config.arguments import checks_arguments
from laminar.storage.cloud.object_store import ObjectStore
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import Store
from laminar.support.home_paths import expand_home


@checks_arguments()
def open_store(where: str | Path | Store) -> Store:
    """Open the store in a folder (``state/``) or a bucket (``s3://bucket/folder``).

    A :class:`Store` is returned unchanged. Raises :class:`~laminar.errors.ConfigError` for an
    unsupported location.
    """
    if isinstance(where, str) and "://" in where:
        return ObjectStore(where)
    if isinstance(where, str | os.PathLike):
        return FolderStore(expand_home(where))
    return where
