"""Opens the store that a setting names."""

from __future__ import annotations

import os
from pathlib import Path

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import ConfigError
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
    name = os.fspath(where)
    if os.path.expanduser(name) != name and os.path.isdir(name) and os.listdir(name):
        raise ConfigError(  # or its job would start over, and repeat its rows
            f"{name} means the home folder, but the working directory has a store of that name: "
            f"write './{name}' to continue it, or move it to {os.path.expanduser(name)}"
        )
    place = writable_place(name, "the store")
    return ObjectStore(place) if is_uri(place) else FolderStore(place)
