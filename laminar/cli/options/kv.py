"""Options of ``laminar kv``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command, add_query_options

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
        "read the key-value pairs that nodes publish",
        "Read the key-value pairs that nodes publish, as seen by one node.",
        EXAMPLES,
    )
    actions = kv.add_subparsers(dest="action", metavar="ACTION", required=True)
    get = actions.add_parser("get", help="print one value", description="Print one value.")
    get.add_argument("node", metavar="NODE", help="id of the node that publishes the key")
    get.add_argument("key", metavar="KEY", help="key to read")
    add_query_options(get)
    for name, title in (
        ("scan", "the keys that start with PREFIX"),
        ("watch", "the keys that start with PREFIX, then stream changes"),
    ):
        action = actions.add_parser(name, help=f"print {title}", description=f"Print {title}.")
        action.add_argument(
            "prefix", metavar="PREFIX", nargs="?", default="", help="key prefix (default: all keys)"
        )
        add_query_options(action)
