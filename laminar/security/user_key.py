"""The key of a user, with which that user's processes on one machine recognise each other.

Invariant: the key is in a folder that belongs to the user and that nobody else can change, and it
appears there complete or not at all. Processes that start at once therefore get the same key.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final

from laminar.errors import ConfigError
from laminar.security import keyring_file
from laminar.security.keyring import Keyring

FILE_NAME: Final = "keys"
TEMPORARY: Final = "/tmp"

SIMULATED_KEY: Final[ContextVar[bytes | None]] = ContextVar("simulated_key", default=None)
"""Set within a simulation, whose scenario may have wrapped the simulated network."""


class UserKeyring(Keyring):
    """Stands in for configured keys. It is valid on loopback only, and encrypts no connection."""


def default_keyring(network: object) -> UserKeyring:
    """The key for ``network``. A simulated one has its own, so that a simulation opens no file."""
    key: bytes | None = SIMULATED_KEY.get() or getattr(network, "user_key", None)
    return user_keyring() if key is None else UserKeyring([key])


def gossip_keyring(
    keyring: Keyring | None, network: object, *, allow_unauthenticated: bool
) -> Keyring | None:
    """The keys of gossip, which certificates do not cover."""
    return keyring or (None if allow_unauthenticated else default_keyring(network))


def loopback_only(addr: str, node: str, remedy: str) -> ConfigError:
    """The error for a listener that other machines can reach, and that has only the user's key."""
    return ConfigError(
        f"{addr} allows other machines to connect to {node}, but the key of this user is valid on "
        f"loopback only: {remedy}, or set allow_unauthenticated on all nodes of a trusted network"
    )


def user_keyring() -> UserKeyring:
    """Read the user's key, and create it on first use.

    Raises :class:`~laminar.errors.ConfigError` if it has no private place or is unusable.
    """
    causes = []
    for folder in _folders():
        try:
            path = _key_file(folder)
        except OSError as error:
            causes.append(f"{folder}: {error.strerror}")
        else:
            return UserKeyring(keyring_file.load(path).keys)
    raise ConfigError(
        f"this user has no private folder for a key ({'; '.join(causes)}): set HOME to a folder of "
        "this user, or configure a key with `keys_file` or `ShuffleConfig.keys`"
    )


def _folders() -> Iterator[Path]:
    """``TMPDIR`` comes last, because two processes of a user often have different ones."""
    home = Path(os.path.expanduser("~"))
    with suppress(OSError):  # as in a container whose user has no home
        if home.is_absolute() and home.stat().st_uid == os.geteuid():
            yield home / ".laminar"
    for temporary in dict.fromkeys([TEMPORARY, os.environ.get("TMPDIR") or TEMPORARY]):
        yield Path(temporary, f"laminar-{os.geteuid()}")


def _key_file(folder: Path) -> Path:
    with suppress(FileExistsError):
        folder.mkdir(0o700)
    link, status = folder.lstat(), folder.stat()
    is_own = link.st_uid == status.st_uid == os.geteuid() and stat.S_ISDIR(status.st_mode)
    if not is_own or status.st_mode & 0o022:
        raise PermissionError(0, "it is not a folder that only this user can change")
    path = folder / FILE_NAME
    if not path.exists():
        keyring_file.create_once(path)
    return path
