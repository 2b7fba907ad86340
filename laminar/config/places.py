"""Checks the places that users name for Laminar to write to."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, cast

from laminar.errors import ConfigError
from laminar.support.option_names import spell
from laminar.support.paths import is_uri, user_path

_COLLAPSED: Final = re.compile(r"(s3a?|gs|gcs|az|abfss?|https?):/(?!/)", re.IGNORECASE)


def writable_place(given: str | os.PathLike[str], argument: str) -> str:
    """Return ``given`` as an absolute path or a URI; see :func:`check_not_collapsed`."""
    check_not_collapsed(os.fspath(given), argument)
    return user_path(given)


def check_not_stranded(given: str | os.PathLike[str], argument: str, base: Path = Path()) -> None:
    """Raise ``ConfigError`` if ``~/x`` would start empty, while ``base/~/x`` has durable state."""
    name = os.fspath(given)
    home, stranded = os.path.expanduser(name), base / name
    if home != name and stranded.is_dir() and any(stranded.iterdir()):
        raise ConfigError(
            f"{argument} {name} is in the home folder, but {stranded.absolute()} is not empty: "
            f"pass that path to continue with its contents, or move them to {home}"
        )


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
