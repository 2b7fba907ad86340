"""Options of ``laminar top``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command, add_query_options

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
        "monitor a node or a running job",
        "Show the progress, throughput and backpressure of a node or of `laminar shuffle\n"
        "--dashboard`. Prints a single snapshot with --json, or when the output is not a\n"
        "terminal.",
        EXAMPLES,
    )
    add_query_options(top)
