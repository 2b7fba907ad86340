"""``laminar keys``: creates, shows and edits keyring files, and derives admin tokens."""

from __future__ import annotations

import argparse
import json
import secrets
from typing import TYPE_CHECKING, Final

from laminar.admin.link import link_to
from laminar.cli.streams import EXIT_OK
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import ConfigError
from laminar.security import keyring_file
from laminar.security.keyring import Keyring, key_id

if TYPE_CHECKING:
    from laminar.admin.client import AdminClient

_THEN: Final = "copy {file} to all nodes, and verify with `laminar kv scan node:keys`"


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` if a file is not a keyring or cannot be created.
    """
    if arguments.action in ("token", "link"):
        from laminar.cli.admin_request import admin_request  # it loads an HTTP client

        return admin_request(arguments, _print_token)
    file, action = arguments.file, arguments.action
    if action == "new":
        identity = keyring_file.create(file).ids[0].hex()
        print(f"created {file} with key {identity}: copy it to all nodes")
    elif action == "show":
        print(_format_keyring(keyring_file.load(file), as_json=arguments.json))
    else:
        keyring = keyring_file.load(file)
        keyring.replace(_changed(keyring, action, getattr(arguments, "id", None)))
        keyring_file.save(file, keyring)
        print(f"{_format_keyring(keyring, as_json=False)}\n{_THEN.format(file=file)}")
    return EXIT_OK


async def _print_token(arguments: argparse.Namespace, client: AdminClient) -> None:
    token = await client.token()
    print(link_to(client.addr, token) if arguments.action == "link" else token, flush=True)


def _changed(keyring: Keyring, action: str, chosen: str | None) -> tuple[bytes, ...]:
    """The keys after one of the three steps of a key rotation."""
    if action == "add":
        return (*keyring.keys, secrets.token_bytes(KEY_BYTES_TYPICAL))
    key = next((key for key in keyring.keys if key_id(key).hex() == chosen), None)
    others = tuple(other for other in keyring.keys if other != key)
    if key is None:
        raise ConfigError(f"unknown key {chosen}; `laminar keys show` lists the ids")
    if action == "use":
        return (key, *others)
    if key == keyring.keys[0]:
        raise ConfigError(
            f"key {chosen} is the primary key: switch to another with `laminar keys use` before "
            "removing it"
        )
    return others


def _format_keyring(keyring: Keyring, *, as_json: bool) -> str:
    """Format the key ids, never the keys themselves."""
    primary, *others = (identity.hex() for identity in keyring.ids)
    if as_json:
        return json.dumps({"primary": primary, "ids": [primary, *others]})
    return "\n".join([f"{primary}  primary", *(f"{other_id}  decrypt-only" for other_id in others)])
