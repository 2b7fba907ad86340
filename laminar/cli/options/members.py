"""Options of ``laminar members``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_asking,
    add_command,
)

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
        "Show the members of a cluster as one node sees them: SINCE is when each one started, or "
        "died or left, and DATA whether rows have a connection from (in) or to it (out).",
        EXAMPLES,
    )
    members.add_argument("--watch", action="store_true", help="go on, with a line per change")
    add_asking(members)
