"""Options of ``laminar keys``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_asking,
    add_command,
    add_token,
)

EXAMPLES: Final = """\
examples:
  laminar keys new laminar.keys
  laminar keys add laminar.keys
  laminar keys use laminar.keys 5ce53a2d1b9f0c44
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    keys = add_command(
        add,
        "keys",
        "make, show and change the file of a cluster's keys",
        "Make, show and change keyring files. Nodes read theirs again when it changes, so a key is "
        "replaced while they run: add, use, remove, and copy the file to all nodes after each.",
        EXAMPLES,
    )
    actions = keys.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("new", "make a file with one new key"),
        ("show", "show the ids of the keys in a file, never the keys"),
        ("add", "add a new key, which opens and does not seal yet"),
        ("use", "have the key ID seal from now on"),
        ("remove", "remove the key ID, which must not be the one that seals"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument("file", metavar="FILE")
        if name in ("use", "remove"):
            action.add_argument("id", metavar="ID")
        if name == "show":
            action.add_argument("--json", action="store_true", help="print JSON")
    title = "deprecated: replace the key of a running cluster through gossip"
    rotate = actions.add_parser("rotate", help=title, description=f"{title.capitalize()}.")
    add_asking(rotate)
    add_token(rotate)
    rotate.add_argument(
        "--skip-dead",
        action="store_true",
        help="do not wait for dead members; they need the new key file before they restart",
    )
