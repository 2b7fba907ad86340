"""``laminar kv``: the key-value state that nodes publish, as one node sees it."""

from __future__ import annotations

import argparse
import json
import sys
from typing import Any
from urllib.parse import quote

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request
from laminar.cli.text import printable, table


def run(arguments: argparse.Namespace) -> int:
    """Print the requested entries; returns the exit code."""
    question = {"get": _get, "scan": _scan, "watch": _watch}[arguments.action]
    return admin_request(arguments, question)


async def _get(arguments: argparse.Namespace, client: AdminClient) -> None:
    found = await client.get(
        f"/kv/{quote(arguments.node, safe='')}/{quote(arguments.key, safe='')}"
    )
    if arguments.json:
        print(json.dumps(found), flush=True)
    else:  # raw for scripts, but escaped on a terminal
        value = found["value"]
        print(printable(value) if sys.stdout.isatty() else value, flush=True)


async def _scan(arguments: argparse.Namespace, client: AdminClient) -> None:
    slots: dict[str, dict[str, str]] = await client.get("/kv", prefix=arguments.prefix)
    if arguments.json:
        print(json.dumps(slots), flush=True)
        return
    rows = [
        (node, printable(key), printable(value))
        for node, keys in sorted(slots.items())
        for key, value in sorted(keys.items())
    ]
    if rows:
        print("\n".join(table(rows)), flush=True)


async def _watch(arguments: argparse.Namespace, client: AdminClient) -> None:
    async with client.watch("/kv", prefix=arguments.prefix, watch="1") as events:
        async for event in events:
            print(json.dumps(event) if arguments.json else _line(event), flush=True)


def _line(event: dict[str, Any]) -> str:
    value = event["value"]
    what = "deleted" if value is None else f"= {printable(value)}"
    return f"{event['node']}  {printable(event['key'])} {what}"
