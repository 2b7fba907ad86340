"""``laminar members``: the members of a cluster, as one node sees them."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request, print_answer
from laminar.cli.text import printable, table

HEAD: Final = ("ID", "STATE", "ADDRESS", "SINCE", "DATA")
NONE: Final = "-"


def run(arguments: argparse.Namespace) -> int:
    """Print the members; returns the exit code."""
    show = _follow if arguments.watch else _show
    return admin_request(arguments, show)


def since(member: Mapping[str, Any]) -> str | None:
    """When a member died or left, or else started according to its incarnation; None if unknown."""
    gone = member["state"] in ("dead", "left")
    at = member["gone_at"] if gone else member["incarnation"] // 10**9
    try:
        return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%SZ}" if at else None
    except (OverflowError, ValueError, OSError):
        return None


def described(member: Mapping[str, Any], statistics: Mapping[str, Any]) -> dict[str, Any]:
    """A member as ``--json`` shows it, with its connections from a node's statistics."""
    node = member["node"]
    member = {**member, "gone_at": statistics["members"].get(node, member)["gone_at"]}
    return {
        **member,
        "since": since(member),
        "self": node == statistics["node"],
        "data_in": _connected(statistics["receiver"], node),
        "data_out": _connected(statistics["sender"], node),
    }


def row(member: Mapping[str, Any]) -> tuple[str, ...]:
    """A described member as a row of the table."""
    ways = [way for way in ("in", "out") if member[f"data_{way}"]]
    data = "itself" if member["self"] else ",".join(ways)
    cells = (member["node"], member["state"], member["addr"], member["since"], data)
    return tuple(printable(cell or NONE) for cell in cells)


async def _show(arguments: argparse.Namespace, client: AdminClient) -> None:
    statistics = await client.get("/statistics")
    members = (await client.get("/members"))["members"]
    found = [described(member, statistics) for member in members]
    print_answer(arguments, found, table([HEAD, *map(row, found)]))


async def _follow(arguments: argparse.Namespace, client: AdminClient) -> None:
    async with client.watch("/members", watch="1") as members:
        async for member in members:
            found = described(member, await client.get("/statistics"))
            now = datetime.now(UTC).astimezone()
            timed = {"time": now.isoformat(timespec="milliseconds"), **found}
            print_answer(arguments, timed, ["  ".join([f"{now:%H:%M:%S}", *row(found)])])


def _connected(end: Mapping[str, Any], node: str) -> bool:
    return bool(end["peers"].get(node, {}).get("alive"))
