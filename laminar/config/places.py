"""Checks the places that users name for Laminar to write to."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import cast

from laminar.errors import ConfigError
from laminar.support.access import is_planted, planted_message
from laminar.support.option_names import spell
from laminar.support.paths import COLLAPSED_URI, check_not_collapsed, is_uri, user_path


def writable_place(given: str | os.PathLike[str], argument: str) -> str:
    """Return ``given`` as an absolute path or a URI.

    Raises ``ConfigError`` for a mangled URI, a connection string, or a stranger's path in ``/tmp``.
    """
    check_not_collapsed(os.fspath(given), argument)
    place = user_path(given, argument)
    if not is_uri(place) and is_planted(Path(place)):
        raise ConfigError(f"cannot use {argument}: {planted_message(Path(place))}")
    return place


def check_not_stranded(given: str | os.PathLike[str], argument: str, base: Path = Path()) -> None:
    """Raise ``ConfigError`` if ``~/x`` would start empty, while ``base/~/x`` has durable state."""
    name = os.fspath(given)
    home, stranded = os.path.expanduser(name), base / name
    if home != name and stranded.is_dir() and any(stranded.iterdir()):
        raise ConfigError(
            f"{argument} {name} is in the home folder, but {stranded.absolute()} is not empty: "
            f"pass that path to continue with its contents, or move them to {home}"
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
        if is_uri(folder) or COLLAPSED_URI.match(folder):
            raise ConfigError(
                f"{spell('--spill-dir')} takes only local folders: to keep shuffled rows in a "
                f"bucket, pass {spell('--shuffle-store')} to a job, or `store` to write_shuffle"
            )
        folders.append(user_path(folder, spell("--spill-dir")))
    if not folders:
        raise ConfigError(f"{spell('--spill-dir')} is an empty list: name a folder, or omit it")
    return tuple(dict.fromkeys(folders))
