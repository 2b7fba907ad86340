"""Opens the store that a setting names."""

from __future__ import annotations

from pathlib import Path

from laminar.storage.cloud.object_store import ObjectStore
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import Store


def open_store(where: str | Path | Store) -> Store:
    """Open the store in a folder (``state/``) or a bucket (``s3://bucket/folder``).

    A :class:`Store` is returned unchanged. Raises :class:`~laminar.errors.ConfigError` for an
    unsupported location.
    """
    if isinstance(where, Path):
        return FolderStore(where)
    if isinstance(where, str):
        return ObjectStore(where) if "://" in where else FolderStore(where)
    return where
