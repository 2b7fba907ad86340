"""``laminar keys``: makes, shows and changes keyring files, which nodes read when they change."""

from __future__ import annotations

import argparse
import json
import secrets
from typing import Final

from laminar.cli.admin_request import EXIT_OK
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import ConfigError
from laminar.security import keyring_file
from laminar.security.keyring import Keyring, key_id

_THEN: Final = "copy {file} to all nodes, and see `laminar kv scan node:keys` for who has it"


def run(arguments: argparse.Namespace) -> int:
    """Do what is asked for; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` when a file is no keyring, or cannot be made.
    """
    file, action = arguments.file, arguments.action
    if action == "new":
        identity = keyring_file.create(file).ids[0].hex()
        print(f"made {file} with key {identity}: copy it to all nodes")
    elif action == "show":
        print(_shown(keyring_file.load(file), as_json=arguments.json))
    else:
        keyring = keyring_file.load(file)
        keyring.replace(_changed(keyring, action, getattr(arguments, "id", None)))
        keyring_file.save(file, keyring)
        print(f"{_shown(keyring, as_json=False)}\n{_THEN.format(file=file)}")
    return EXIT_OK


def _changed(keyring: Keyring, action: str, chosen: str | None) -> tuple[bytes, ...]:
    """The keys after one of the three steps of replacing one."""
    if action == "add":
        return (*keyring.keys, secrets.token_bytes(KEY_BYTES_TYPICAL))
    key = next((key for key in keyring.keys if key_id(key).hex() == chosen), None)
    others = tuple(other for other in keyring.keys if other != key)
    if key is None:
        raise ConfigError(f"there is no key {chosen}; `laminar keys show` tells the ids")
    if action == "use":
        return (key, *others)
    if key == keyring.keys[0]:
        raise ConfigError(f"key {chosen} seals: have another one used before it is removed")
    return others


def _shown(keyring: Keyring, *, as_json: bool) -> str:
    """The ids of the keys, and never a key."""
    primary, *others = (identity.hex() for identity in keyring.ids)
    if as_json:
        return json.dumps({"primary": primary, "ids": [primary, *others]})
    return "\n".join([f"{primary}  seals", *(f"{each}  opens" for each in others)])
