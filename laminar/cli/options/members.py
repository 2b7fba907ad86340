"""Options of ``laminar members``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command, add_query_options

EXAMPLES: Final = """\
examples:
  laminar members
  laminar members --watch
  laminar members --json --admin 127.0.0.1:7957 | jq '.[] | select(.state == "dead")'
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    members = add_command(
        add,
        "members",
        "show the members of a cluster",
        "Show the cluster membership as seen by one node. SINCE is when a member started,\n"
        "died or left. DATA shows the inbound (in) and outbound (out) data connections.",
        EXAMPLES,
    )
    members.add_argument("--watch", action="store_true", help="keep running and print each change")
    add_query_options(members)
