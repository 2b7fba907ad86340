"""``laminar metadata``: reads, writes, backs up and recovers the replicated metadata store."""

from __future__ import annotations

import argparse
import json
import os
import sys
from base64 import b64decode
from dataclasses import asdict
from pathlib import Path
from typing import Any
from urllib.parse import quote

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request, print_answer
from laminar.cli.streams import EXIT_OK, failed
from laminar.cli.text import printable, table
from laminar.errors import AdminRefusedError, ConfigError, NewerFormatError, StoreError
from laminar.metadata.backup import Recovered, decode_backup, recover, restore
from laminar.model import node_id
from laminar.node.settings import read_config
from laminar.support.access import PRIVATE_FILE
from laminar.support.durable import replace_file
from laminar.support.units import plural


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action; returns the exit code."""
    if arguments.action in ("restore", "recover"):
        return _start_anew(arguments)
    actions = {"get": _get, "list": _list, "watch": _watch, "backup": _backup}
    return admin_request(arguments, actions.get(arguments.action, _change))


def _path(arguments: argparse.Namespace) -> str:
    return f"/metadata/{quote(os.fsencode(arguments.key), safe='')}"


async def _get(arguments: argparse.Namespace, client: AdminClient) -> None:
    item = await client.get(_path(arguments))
    if arguments.json or sys.stdout.isatty():
        print_answer(arguments, item, [_format_item(item)])
    else:  # raw, for scripts
        sys.stdout.buffer.write(b64decode(item["value"]) + b"\n")
        sys.stdout.flush()


async def _change(arguments: argparse.Namespace, client: AdminClient) -> None:
    condition = {} if arguments.revision is None else {"revision": arguments.revision}
    if arguments.action == "set":
        value = os.fsencode(arguments.value)
        done = await client.change("PUT", _path(arguments), value, **condition)
    else:
        done = await client.change("DELETE", _path(arguments), **condition)
    print_answer(arguments, done, [f"revision {done['revision']}"])


async def _list(arguments: argparse.Namespace, client: AdminClient) -> None:
    items = await client.get("/metadata", prefix=arguments.prefix)
    rows = [
        (printable(key), str(item["revision"]), _format_item(item)) for key, item in items.items()
    ]
    print_answer(arguments, items, table(rows))


async def _watch(arguments: argparse.Namespace, client: AdminClient) -> None:
    known: set[str] = set()
    async with client.watch("/metadata", prefix=arguments.prefix, watch="1") as updates:
        async for update in updates:
            if arguments.json:
                print(json.dumps(update), flush=True)
                continue
            items = update["items"]
            if update["complete"]:  # a full snapshot: missing keys were deleted
                items = dict.fromkeys(sorted(known - items.keys())) | items
                known = set(items)
            for key, item in items.items():
                known.add(key)
                what = "deleted" if item is None else f"= {_format_item(item)}"
                print(f"{update['revision']}  {printable(key)} {what}", flush=True)


def _format_item(item: dict[str, Any]) -> str:
    return printable(b64decode(item["value"]).decode(errors="replace"))


def _start_anew(arguments: argparse.Namespace) -> int:
    try:
        result = _create_cluster(arguments)
    except NewerFormatError as error:  # a ConfigError, but the usage is right
        return failed(error)
    if arguments.json:
        print(json.dumps(asdict(result)))
        return EXIT_OK
    keys = plural(result.keys, "key")
    print(f"Created cluster {result.cluster} with {keys} at revision {result.revision}.")
    if result.previous is not None:
        print(f"A copy of the previous replica is in {result.previous}.")
    print("Next: stop the other voters, move their replica folders aside, then start all voters.")
    return EXIT_OK


async def _backup(arguments: argparse.Namespace, client: AdminClient) -> None:
    try:
        data = await client.download("/backup", local=str(arguments.local))
    except AdminRefusedError as error:
        if error.status == 503:
            advice = "--local saves this voter's replica without a quorum"
            raise StoreError(f"{error}; {advice}") from error
        raise
    state = decode_backup(data, f"the response of {client.addr}")
    _save(Path(arguments.file), data)
    summary = {"file": arguments.file, "keys": len(state), "revision": state.revision}
    text = f"Saved {plural(len(state), 'key')} at revision {state.revision} to {arguments.file}."
    print_answer(arguments, summary, [text])


def _save(path: Path, data: bytes) -> None:
    try:
        if path.exists() and not path.is_file():  # a rename would replace a device or a pipe
            raise StoreError(f"cannot write {path}: it is not a regular file")
        replace_file(path.resolve(), data, PRIVATE_FILE)
    except OSError as error:
        raise StoreError(f"cannot write {path}: {error.strerror}") from error


def _create_cluster(arguments: argparse.Namespace) -> Recovered:
    overrides = {} if arguments.id is None else {"node": arguments.id}
    config = read_config(arguments.config, environ=os.environ, overrides=overrides)
    if config.replica_folder is None or config.node not in config.voters:
        raise ConfigError(
            f"{config.node} is not listed in `voters`: pass the settings of a voter, or add this "
            "node to the list"
        )
    target = Path(config.replica_folder), node_id(config.node), [*map(node_id, config.voters)]
    if arguments.action == "recover":
        return recover(*target)
    try:
        data = Path(arguments.file).read_bytes()
    except OSError as error:
        raise ConfigError(f"cannot read {arguments.file}: {error.strerror}") from error
    return restore(decode_backup(data, arguments.file), *target)
