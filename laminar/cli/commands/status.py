"""``laminar status``: the Raft leader and the voters, or the local view without a quorum."""

from __future__ import annotations

import argparse
from typing import Any, Final

import anyio

from laminar.admin.client import AdminClient
from laminar.cli.admin_request import admin_request, print_answer
from laminar.cli.commands.voters import lines
from laminar.cli.text import printable
from laminar.consensus.membership import CLUSTER_VERSION
from laminar.consensus.statistics import NO_QUORUM_ADVICE, UPGRADE_ADVICE
from laminar.errors import AdminRefusedError, MetadataUnavailableError
from laminar.support.units import count, size

_ELECTION_S: Final = 3.0
"""How long to wait for an election on a voter that knows no leader."""

_STARTUP_S: Final = 10.0
"""A voter that has just started also needs time to find its peers."""


def run(arguments: argparse.Namespace) -> int:
    """Print the status; returns the exit code."""
    return admin_request(arguments, _show)


async def _show(arguments: argparse.Namespace, client: AdminClient) -> None:
    status = await _leader_view(client)
    if status is not None:
        print_answer(arguments, status | {"quorum": True}, _describe(status))
        return
    node = await client.get("/statistics")
    local = node["consensus"]
    if local is None:
        members = ", ".join(f"{name} {member['state']}" for name, member in node["members"].items())
        view = [printable(f"{node['node']} has no replica and sees: {members}")]
    else:
        view = [printable(f"local view of {local['replica']} ({local['role']})"), *_describe(local)]
    verdict = {"leader": None, "quorum": False, "advice": NO_QUORUM_ADVICE}
    print_answer(arguments, (local or {}) | verdict, view)
    raise MetadataUnavailableError(f"no quorum: {NO_QUORUM_ADVICE}")


async def _leader_view(client: AdminClient) -> dict[str, Any] | None:
    """The leader's view, or ``None`` if no leader responds."""
    node = await client.get("/statistics")
    leaderless = node["consensus"] is not None and node["consensus"]["leader"] is None
    timeout_s = max(_ELECTION_S, _STARTUP_S - node["uptime_s"]) if leaderless else None
    with anyio.move_on_after(timeout_s):
        try:
            return dict(await client.get("/voters"))
        except AdminRefusedError as error:
            if error.status != 503:
                raise
    return None


def _describe(status: dict[str, Any]) -> list[str]:
    head = [
        f"leader  {printable(status['leader'] or 'none')}, term {status['term']}",
        f"log     {count(status['last_index'])} entries, {size(status['log_bytes'])}",
    ]
    if status["leader"] and status["cluster_version"] < CLUSTER_VERSION:
        head.append(f"note    {UPGRADE_ADVICE}")
    return [*head, "", *lines(status)]
