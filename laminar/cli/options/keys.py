"""Options of ``laminar keys``."""

from __future__ import annotations

import os
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_server_options

EXAMPLES: Final = """\
examples:
  laminar keys new laminar.keys
  laminar keys add laminar.keys
  laminar keys use laminar.keys 5ce53a2d1b9f0c44
  laminar keys link --admin 127.0.0.1:7947
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    keys = add_command(
        add,
        "keys",
        "manage a cluster's keyring file, or get an admin token",
        "Create, inspect and edit keyring files. Nodes reload the file when it changes.\n"
        "To rotate a key without downtime, run add, use and remove, and copy the file to\n"
        "all nodes after each step.",
        EXAMPLES,
    )
    actions = keys.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("new", "create a keyring file with one new key"),
        ("show", "list the key ids, without revealing the keys"),
        ("add", "add a decrypt-only key"),
        ("use", "make a key the primary key, which is used to encrypt"),
        ("remove", "remove a key other than the primary key"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument("file", type=os.path.expanduser, metavar="FILE", help="keyring file")
        if name in ("use", "remove"):
            action.add_argument("id", metavar="ID", help="key id, as listed by `laminar keys show`")
        if name == "show":
            action.add_argument("--json", action="store_true", help="print JSON")
    for name, title in (
        ("token", "print a token for a running admin server or dashboard"),
        ("link", "print the link to a running dashboard, with its token"),
    ):
        add_server_options(
            actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        )
