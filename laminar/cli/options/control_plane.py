"""Command line of ``status``, ``voters`` and ``metadata``: what the whole cluster agrees on."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_asking, add_command

STATUS_EXAMPLES: Final = """\
examples:
  laminar status
  laminar status --json | jq .leader
"""

VOTERS_EXAMPLES: Final = """\
examples:
  laminar voters list
  laminar voters add d          d runs already, with a replica_folder
  laminar voters remove c       c may be dead
"""

METADATA_EXAMPLES: Final = """\
examples:
  laminar metadata set reports/owner a
  laminar metadata get reports/owner
  laminar metadata watch reports/ --json
"""


def register(add: Adder) -> None:
    """Add these commands."""
    status = add_command(
        add,
        "status",
        "show who leads the voters, and how far each is",
        "Show who leads the nodes that keep the metadata store, in which term, how long their log "
        "is, and how many entries each lacks. Any node of the cluster can be asked.",
        STATUS_EXAMPLES,
    )
    add_asking(status)
    _add_voters(add)
    _add_metadata(add)


def _add_voters(add: Adder) -> None:
    voters = add_command(
        add,
        "voters",
        "list, add or remove nodes that vote",
        "List or change the nodes that elect leaders and keep the metadata store.",
        VOTERS_EXAMPLES,
    )
    actions = voters.add_subparsers(dest="action", metavar="ACTION", required=True)
    add_asking(actions.add_parser("list", help="who votes, and how far each is"))
    for name, title in (
        ("add", "have a node vote, once it has the log"),
        ("remove", "have a node vote no more"),
    ):
        action = actions.add_parser(name, help=title)
        action.add_argument("node", metavar="NODE")
        add_asking(action)


def _add_metadata(add: Adder) -> None:
    metadata = add_command(
        add,
        "metadata",
        "read and change what the cluster agrees on",
        "Read and change the metadata store. Changes are made on the machine of the node.",
        METADATA_EXAMPLES,
    )
    actions = metadata.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("get", "one value"),
        ("set", "set a key"),
        ("delete", "delete a key"),
    ):
        action = actions.add_parser(name, help=title)
        action.add_argument("key", metavar="KEY")
        if name == "set":
            action.add_argument("value", metavar="VALUE")
        if name != "get":
            action.add_argument(
                "--revision", metavar="N", help="only if it has this one; 0: if it is not there"
            )
        add_asking(action)
    for name, title in (
        ("list", "all keys that begin with PREFIX"),
        ("watch", "the same, and then every change"),
    ):
        action = actions.add_parser(name, help=title)
        action.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
        add_asking(action)
