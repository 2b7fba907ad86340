"""Options of ``laminar top``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_asking,
    add_command,
)

EXAMPLES: Final = """\
examples:
  laminar top
  laminar top --admin 127.0.0.1:40123      the address that laminar shuffle --dashboard prints
  laminar top --json | jq .findings
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    top = add_command(
        add,
        "top",
        "show what goes on at a node, or in a run",
        "Show the dashboard of a node, or of a `laminar shuffle --dashboard`, in the terminal: how "
        "far it is, how fast, and who waits for whom. Elsewhere, or with --json, once.",
        EXAMPLES,
    )
    add_asking(top)
