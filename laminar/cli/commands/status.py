"""``laminar status``: who leads the voters, and how far each is."""

from __future__ import annotations

import argparse
import json
from functools import partial
from typing import Any

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import ask
from laminar.cli.commands.voters import lines
from laminar.cli.text import count, printable, size


def run(arguments: argparse.Namespace) -> int:
    """Print it; returns the exit code."""
    return ask(arguments.admin, partial(_show, as_json=arguments.json))


async def _show(client: AdminClient, *, as_json: bool) -> None:
    status: dict[str, Any] = await client.get("/voters")
    if as_json:
        print(json.dumps(status), flush=True)
        return
    log = f"{count(status['last_index'])} entries, {size(status['log_bytes'])}"
    head = [f"leader  {printable(status['leader'])}, term {status['term']}", f"log     {log}"]
    print("\n".join([*head, "", *lines(status)]), flush=True)
