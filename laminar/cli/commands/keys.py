"""``laminar keys``: creates, shows and edits keyring files, which nodes reload on change."""

from __future__ import annotations

import argparse
import json
import secrets
from typing import Any, Final

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import EXIT_OK, admin_request
from laminar.cli.streams import print_error
from laminar.cli.text import printable
from laminar.cluster.gossip.key_rotation.methods import ADVICE
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import NAMED_MAX, ConfigError, KeyRotationError
from laminar.security import keyring_file
from laminar.security.keyring import Keyring, key_id
from laminar.support.deprecation import deprecated
from laminar.support.units import plural

_THEN: Final = "copy {file} to all nodes, and verify with `laminar kv scan node:keys`"


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` if a file is not a keyring or cannot be created.
    """
    if arguments.action == "rotate":
        deprecated("`laminar keys rotate`", ADVICE)
        return admin_request(arguments, _rotate)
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


async def _rotate(arguments: argparse.Namespace, client: AdminClient) -> None:
    step: dict[str, Any] = {}
    async with client.watch("/keys/rotate", "POST", skip_dead=str(arguments.skip_dead)) as steps:
        async for step in steps:
            if arguments.json:
                print(json.dumps(step), flush=True)
            elif "installed" in step:
                print_error(_progress(step))
    if "key" not in step:
        lacking = {node: printable(why) for node, why in step.get("lacking", {}).items()}
        raise KeyRotationError(step.get("failed", "interrupted; run the command again"), lacking)
    if not arguments.json:
        members, skipped = plural(len(step["members"]), "member"), ", ".join(step["skipped"])
        advice = f"; copy the keyring file to {skipped}" if skipped else ""
        print(f"key {step['key']} is now the only key on {members}{advice}", flush=True)


def _progress(step: dict[str, Any]) -> str:
    waiting = [f"{node}: {printable(why)}" for node, why in step["lacking"].items()]
    return (
        f"of {plural(step['members'], 'member')} {step['installed']} have the new key, "
        f"{step['using']} use it, {step['removed']} have removed the old ones"
        + (f"; waiting for {', '.join(waiting[:NAMED_MAX])}" if waiting else "")
    )
