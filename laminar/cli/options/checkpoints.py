"""Options of ``laminar checkpoints``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_command,
)

EXAMPLES: Final = """\
examples:
  laminar checkpoints list state/
  laminar checkpoints show state/ 17 --json
  laminar checkpoints verify s3://bucket/state

exit codes: 0 nothing is wrong, 1 something is damaged or cannot be reached, 2 usage
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    checkpoints = add_command(
        add,
        "checkpoints",
        "list, show and verify the checkpoints of streaming jobs",
        "Look into the store of streaming jobs, also while they run.",
        EXAMPLES,
    )
    actions = checkpoints.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("list", "list all checkpoints that are kept"),
        ("show", "show what is in one checkpoint, by default the newest"),
        ("verify", "read all checkpoints, and name what is missing or damaged"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument("store", metavar="STORE", help="a folder or a URI, as jobs have it")
        if name == "show":
            action.add_argument("id", metavar="ID", nargs="?", type=int)
        action.add_argument("--job", metavar="NAME", help="only of this job (default: all)")
        if name != "verify":
            action.add_argument("--json", action="store_true", help="print JSON")
