"""``laminar metadata``: reads and writes the replicated metadata store."""

from __future__ import annotations

import argparse
import json
import os
import sys
from base64 import b64decode
from typing import Any
from urllib.parse import quote

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request
from laminar.cli.commands import metadata_recovery
from laminar.cli.text import printable, table


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action; returns the exit code."""
    if arguments.action in ("backup", "restore", "recover"):
        return metadata_recovery.run(arguments)
    action = {"get": _get, "list": _list, "watch": _watch}.get(arguments.action, _change)
    return admin_request(arguments, action)


def _path(arguments: argparse.Namespace) -> str:
    return f"/metadata/{quote(os.fsencode(arguments.key), safe='')}"


async def _get(arguments: argparse.Namespace, client: AdminClient) -> None:
    item = await client.get(_path(arguments))
    if arguments.json:
        print(json.dumps(item), flush=True)
    elif sys.stdout.isatty():
        print(_format_item(item), flush=True)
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
    print(json.dumps(done) if arguments.json else f"revision {done['revision']}", flush=True)


async def _list(arguments: argparse.Namespace, client: AdminClient) -> None:
    items = await client.get("/metadata", prefix=arguments.prefix)
    if arguments.json:
        print(json.dumps(items), flush=True)
    elif items:
        rows = [
            (printable(key), str(item["revision"]), _format_item(item))
            for key, item in items.items()
        ]
        print("\n".join(table(rows)), flush=True)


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
