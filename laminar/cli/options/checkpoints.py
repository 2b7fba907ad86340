"""Options of ``laminar checkpoints``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command

EXAMPLES: Final = """\
examples:
  laminar checkpoints list state/
  laminar checkpoints show state/ 17 --json
  laminar checkpoints verify s3://bucket/state

exit codes: 0 success, 1 the store is corrupt or unreachable, 2 usage
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    checkpoints = add_command(
        add,
        "checkpoints",
        "list, show and verify the checkpoints of streaming jobs",
        "Inspect a checkpoint store. This is safe while jobs are running.",
        EXAMPLES,
    )
    actions = checkpoints.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("list", "list the retained checkpoints"),
        ("show", "show the contents of one checkpoint"),
        ("verify", "read all checkpoints and report missing or corrupt files"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument(
            "store",
            metavar="STORE",
            help="checkpoint store: a folder or a URI",
        )
        if name == "show":
            action.add_argument(
                "id", metavar="ID", nargs="?", type=int, help="checkpoint id (default: the latest)"
            )
        action.add_argument("--job", metavar="NAME", help="select one job (default: all jobs)")
        if name != "verify":
            action.add_argument("--json", action="store_true", help="print JSON")
