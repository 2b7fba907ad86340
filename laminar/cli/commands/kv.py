"""``laminar kv``: the key-value state that nodes publish, as one node sees it."""

from __future__ import annotations

import argparse
import sys
from urllib.parse import quote

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request, print_answer
from laminar.cli.text import printable, table


def run(arguments: argparse.Namespace) -> int:
    """Print the requested entries; returns the exit code."""
    question = {"get": _get, "scan": _scan, "watch": _watch}[arguments.action]
    return admin_request(arguments, question)


async def _get(arguments: argparse.Namespace, client: AdminClient) -> None:
    found = await client.get(
        f"/kv/{quote(arguments.node, safe='')}/{quote(arguments.key, safe='')}"
    )
    value = found["value"]  # raw for scripts, but escaped on a terminal
    print_answer(arguments, found, [printable(value) if sys.stdout.isatty() else value])


async def _scan(arguments: argparse.Namespace, client: AdminClient) -> None:
    slots: dict[str, dict[str, str]] = await client.get("/kv", prefix=arguments.prefix)
    rows = [
        (node, printable(key), printable(value))
        for node, keys in sorted(slots.items())
        for key, value in sorted(keys.items())
    ]
    print_answer(arguments, slots, table(rows))


async def _watch(arguments: argparse.Namespace, client: AdminClient) -> None:
    async with client.watch("/kv", prefix=arguments.prefix, watch="1") as events:
        async for event in events:
            value = event["value"]
            what = "deleted" if value is None else f"= {printable(value)}"
            print_answer(arguments, event, [f"{event['node']}  {printable(event['key'])} {what}"])
