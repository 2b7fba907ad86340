"""``laminar voters``: the nodes that elect leaders and keep the metadata store."""

from __future__ import annotations

import argparse
from typing import Any, Final
from urllib.parse import quote

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request, print_answer
from laminar.cli.streams import print_error
from laminar.cli.text import printable, table
from laminar.support.units import count

HEAD: Final = ("ID", "ROLE", "LAG", "STATE")
METHODS: Final = {"add": "PUT", "remove": "DELETE"}


def run(arguments: argparse.Namespace) -> int:
    """Run the requested action; returns the exit code."""
    return admin_request(arguments, _work)


async def _work(arguments: argparse.Namespace, client: AdminClient) -> None:
    action, node = arguments.action, getattr(arguments, "node", "")
    if action == "remove":
        before = await client.get("/voters")
        if node not in (*before["voters"], *before["learners"]):
            print_error(f"laminar: {printable(node)} is not a voter; nothing changed")
    if action == "list":
        status = await client.get("/voters")
    else:
        status = await client.change(METHODS[action], f"/voters/{quote(node, safe='')}")
    print_answer(arguments, status, lines(status))


def lines(status: dict[str, Any]) -> list[str]:
    """The members of the Raft group as a table."""
    rows = [HEAD]
    for node in sorted({*status["voters"], *status["learners"]}):
        role = "voter" if node in status["voters"] else "learner"
        if node == status["leader"]:
            role = "leader"
        state = "cannot be reached" if node in status["down"] else "connected"
        lag = count(status["lag"][node]) if node in status["lag"] else "-"
        rows.append((printable(node), role, lag, state))
    return table(rows)
