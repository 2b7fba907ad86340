"""Options of the control-plane commands: ``status``, ``voters`` and ``metadata``."""

from __future__ import annotations

import os
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_option, add_query_options

STATUS_EXAMPLES: Final = """\
examples:
  laminar status
  laminar status --json | jq .leader
"""

VOTERS_EXAMPLES: Final = """\
examples:
  laminar voters list
  laminar voters add d          d must be running, with a replica_folder
  laminar voters remove c       c may be dead
"""

METADATA_EXAMPLES: Final = """\
examples:
  laminar metadata set reports/owner a
  laminar metadata get reports/owner
  laminar metadata watch reports/ --json
  laminar metadata backup metadata.backup
"""

RECOVERY_STEPS: Final = """\
steps:
  1. Stop all voters.
  2. {}
  3. Move the replica folders of all other voters aside. Never use them again.
  4. Start all voters. The others receive the data and become voters again.
"""


def register(add: Adder) -> None:
    """Add these commands."""
    status = add_command(
        add,
        "status",
        "show the Raft leader and the state of each voter",
        "Show the Raft leader, its term, the log size and the lag of each voter. Without a quorum, "
        "show the local view and the remedy, and exit with 1.",
        STATUS_EXAMPLES,
    )
    add_query_options(status)
    _add_voters(add)
    _add_metadata(add)


def _add_voters(add: Adder) -> None:
    voters = add_command(
        add,
        "voters",
        "list, add or remove voters",
        "List or change the Raft voters, which elect leaders and replicate the metadata store.",
        VOTERS_EXAMPLES,
    )
    actions = voters.add_subparsers(dest="action", metavar="ACTION", required=True)
    add_query_options(actions.add_parser("list", help="list the voters and their lag"))
    for name, title in (
        ("add", "add a voter, once it has caught up"),
        ("remove", "remove a voter"),
    ):
        action = actions.add_parser(name, help=title)
        add_option(action, "node NODE", "node id of the voter")
        add_query_options(action)


def _add_metadata(add: Adder) -> None:
    metadata = add_command(
        add,
        "metadata",
        "read, write, back up and recover the metadata store",
        "Read and change the metadata store. Run writes on the node's own machine.",
        METADATA_EXAMPLES,
    )
    actions = metadata.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("get", "print the value of a key"),
        ("set", "set a key"),
        ("delete", "delete a key"),
    ):
        action = actions.add_parser(name, help=title)
        add_option(action, "key KEY", "metadata key")
        if name == "set":
            add_option(action, "value VALUE", "new value")
        if name != "get":
            add_option(
                action, "--revision N", "require this revision; 0 requires an absent key", type=str
            )
        add_query_options(action)
    for name, title in (
        ("list", "list the keys that start with PREFIX"),
        ("watch", "list the keys that start with PREFIX, then stream changes"),
    ):
        action = actions.add_parser(name, help=title)
        add_option(action, "prefix PREFIX", "key prefix (default: all keys)", nargs="?", default="")
        add_query_options(action)
    _add_recovery(actions.add_parser)


def _add_recovery(add: Adder) -> None:
    backup = add("backup", help="save a consistent backup from a running voter")
    add_option(backup, "file FILE", "backup file to write", type=os.path.expanduser)
    add_option(
        backup, "--local", "save this voter's replica without a quorum; it may lack recent writes"
    )
    add_query_options(backup)
    restore = add_command(
        add,
        "restore",
        "create a new cluster from a backup",
        "Create a new cluster from a backup. Writes made after the backup are lost.",
        RECOVERY_STEPS.format("Run this on the voter with the lowest id, with an empty folder."),
    )
    add_option(restore, "file FILE", "backup file to read", type=os.path.expanduser)
    recover = add_command(
        add,
        "recover",
        "force a new cluster from one surviving replica",
        "Force a new cluster from one surviving replica, after a majority is permanently lost.\n"
        "Writes that never reached it are lost. If no replica survives, use `restore`.",
        RECOVERY_STEPS.format("Run this on ONE survivor: the one with the most recent log."),
    )
    for action in (restore, recover):
        add_option(action, "--config FILE", "the voter's settings (default: LAMINAR_* variables)")
        add_option(action, "--id NODE", "the voter's node id (default: from the settings)")
        add_option(action, "--json", "print JSON")
