"""Options of ``laminar kv``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_asking,
    add_command,
)

EXAMPLES: Final = """\
examples:
  laminar kv scan
  laminar kv scan shuffle: --json
  laminar kv get a shuffle:addr
  laminar kv watch
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    kv = add_command(
        add,
        "kv",
        "read the keys of the nodes",
        "Read what the nodes tell of themselves, as one node sees it.",
        EXAMPLES,
    )
    actions = kv.add_subparsers(dest="action", metavar="ACTION", required=True)
    get = actions.add_parser("get", help="one value", description="Print one value.")
    get.add_argument("node", metavar="NODE", help="whose")
    get.add_argument("key", metavar="KEY")
    add_asking(get)
    for name, title in (
        ("scan", "all keys that begin with PREFIX"),
        ("watch", "the same, and then every change"),
    ):
        action = actions.add_parser(name, help=title, description=f"Print {title}.")
        action.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
        add_asking(action)
