"""Options of the commands for cluster nodes: ``node``, ``members``, ``kv`` and ``keys``."""

from __future__ import annotations

import os
from functools import partial
from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_command,
    add_option,
    add_query_options,
    add_server_options,
    add_settings,
)
from laminar.config import ADMIN_ADDR

NODE_EXAMPLES: Final = """\
examples:
  laminar node --id a --listen 127.0.0.1:7946
  laminar node --id b --listen 127.0.0.1:0 --seed 127.0.0.1:7946 --admin 127.0.0.1:0
  laminar node --config node.toml --keys laminar.keys --state /var/lib/laminar/state
  laminar node --id c --shards 4 --call engine:main      four processes, one address

exit codes: 0 left after SIGTERM, SIGINT or SIGHUP, 1 failed (such as a duplicate node id),
2 usage, 129 130 143 terminated by a second signal
"""
MEMBERS_EXAMPLES: Final = """\
examples:
  laminar members
  laminar members --watch
  laminar members --json --admin 127.0.0.1:7957 | jq '.[] | select(.state == "dead")'
"""
KV_EXAMPLES: Final = """\
examples:
  laminar kv scan
  laminar kv scan shuffle: --json
  laminar kv get a shuffle:addr
  laminar kv watch
"""
KEYS_EXAMPLES: Final = """\
examples:
  laminar keys new laminar.keys
  laminar keys add laminar.keys
  laminar keys use laminar.keys 5ce53a2d1b9f0c44
  laminar keys link --admin 127.0.0.1:7947
"""


def register(add: Adder) -> None:
    """Add these commands."""
    _add_node(add)
    _add_members(add)
    _add_kv(add)
    _add_keys(add)


def _add_node(add: Adder) -> None:
    node = add_command(
        add,
        "node",
        "run a cluster node",
        "Run a cluster node until it receives a signal, and log its events. The node\n"
        "takes part in discovery and the KV. Without --call it consumes no rows, so\n"
        "senders block once their credit window is full.",
        NODE_EXAMPLES,
    )
    option = partial(add_option, node)
    option("--id ID", "the node's id, unique in its cluster")
    option("--listen HOST:PORT", "bind address for data (TCP) and gossip (UDP)")
    add_settings(node)
    option("--advertise HOST:PORT", "address that peers connect to (default: --listen)")
    option(
        "--allow-unauthenticated",
        "use no key, on any --listen address; anyone can join, and all nodes must set it",
    )
    option("--call MODULE:FUNCTION", "run `await FUNCTION(node)` until it returns")
    option("--shards N", "run N shard processes that share the node's address")
    option("--restart", "restart all shards when one fails (default: stop all)")
    option(
        "--state FILE",
        "file that persists the node's incarnation, so that it increases across restarts even if "
        "the clock moves backwards",
    )
    option(
        "--admin HOST:PORT",
        f"bind address of the admin HTTP server (default {ADMIN_ADDR}), or none to disable it",
    )
    option(
        "--admin-allow-remote", "allow a non-loopback --admin address; its traffic is not encrypted"
    )
    option("--json", "log events as JSON lines")


def _add_members(add: Adder) -> None:
    members = add_command(
        add,
        "members",
        "show the members of a cluster",
        "Show the cluster membership as seen by one node. SINCE is when a member started,\n"
        "died or left. DATA shows the inbound (in) and outbound (out) data connections.",
        MEMBERS_EXAMPLES,
    )
    add_option(members, "--watch", "keep running and print each change")
    add_query_options(members)


def _add_kv(add: Adder) -> None:
    kv = add_command(
        add,
        "kv",
        "read the key-value pairs that nodes publish",
        "Read the key-value pairs that nodes publish, as seen by one node.",
        KV_EXAMPLES,
    )
    actions = kv.add_subparsers(dest="action", metavar="ACTION", required=True)
    get = actions.add_parser("get", help="print one value", description="Print one value.")
    add_option(get, "node NODE", "id of the node that publishes the key")
    add_option(get, "key KEY", "key to read")
    add_query_options(get)
    for name, title in (
        ("scan", "the keys that start with PREFIX"),
        ("watch", "the keys that start with PREFIX, then stream changes"),
    ):
        action = actions.add_parser(name, help=f"print {title}", description=f"Print {title}.")
        add_option(action, "prefix PREFIX", "key prefix (default: all keys)", nargs="?", default="")
        add_query_options(action)


def _add_keys(add: Adder) -> None:
    keys = add_command(
        add,
        "keys",
        "manage a cluster's keyring file, or get an admin token",
        "Create, inspect and edit keyring files. Nodes reload the file when it changes.\n"
        "To rotate a key without downtime, run add, use and remove, and copy the file to\n"
        "all nodes after each step.",
        KEYS_EXAMPLES,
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
        add_option(action, "file FILE", "keyring file", type=os.path.expanduser)
        if name in ("use", "remove"):
            add_option(action, "id ID", "key id, as listed by `laminar keys show`")
        if name == "show":
            add_option(action, "--json", "print JSON")
    for name, title in (
        ("token", "print a token for a running admin server or dashboard"),
        ("link", "print the link to a running dashboard, with its token"),
    ):
        add_server_options(
            actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        )
