"""Options of ``laminar node``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command, add_settings
from laminar.config import ADMIN_ADDR

EXAMPLES: Final = """\
examples:
  laminar node --id a --listen 127.0.0.1:7946
  laminar node --id b --listen 127.0.0.1:0 --seed 127.0.0.1:7946 --admin 127.0.0.1:0
  laminar node --config node.toml --keys laminar.keys --state /var/lib/laminar/state
  laminar node --id c --shards 4 --call engine:main      four processes, one address

exit codes: 0 left after SIGTERM, SIGINT or SIGHUP, 1 failed (such as a duplicate node id),
2 usage, 129 130 143 terminated by a second signal
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    node = add_command(
        add,
        "node",
        "run a cluster node",
        "Run a cluster node until it receives a signal, and log its events. The node\n"
        "takes part in discovery and the KV. Without --call it consumes no rows, so\n"
        "senders block once their credit window is full.",
        EXAMPLES,
    )
    node.add_argument("--id", metavar="ID", help="the node's id, unique in its cluster")
    node.add_argument(
        "--listen", metavar="HOST:PORT", help="bind address for data (TCP) and gossip (UDP)"
    )
    add_settings(node)
    node.add_argument(
        "--advertise", metavar="HOST:PORT", help="address that peers connect to (default: --listen)"
    )
    node.add_argument(
        "--allow-unauthenticated",
        action="store_true",
        help="use no key, on any --listen address; anyone can join, and all nodes must set it",
    )
    node.add_argument(
        "--call", metavar="MODULE:FUNCTION", help="run `await FUNCTION(node)` until it returns"
    )
    node.add_argument(
        "--shards",
        type=int,
        metavar="N",
        help="run N shard processes that share the node's address",
    )
    node.add_argument(
        "--restart",
        action="store_true",
        help="restart all shards when one fails (default: stop all)",
    )
    node.add_argument(
        "--state",
        metavar="FILE",
        help="file that persists the node's incarnation, so that it increases across restarts "
        "even if the clock moves backwards",
    )
    node.add_argument(
        "--admin",
        metavar="HOST:PORT",
        help=f"bind address of the admin HTTP server (default {ADMIN_ADDR}), or none to disable it",
    )
    node.add_argument(
        "--admin-allow-remote",
        action="store_true",
        help="allow a non-loopback --admin address; its traffic is not encrypted",
    )
    node.add_argument("--json", action="store_true", help="log events as JSON lines")
