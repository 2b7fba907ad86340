"""Options of ``laminar node``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_command,
    add_settings,
)
from laminar.config import ADMIN_ADDR

EXAMPLES: Final = """\
examples:
  laminar node --id a --listen 127.0.0.1:7946
  laminar node --id b --listen 127.0.0.1:0 --seed 127.0.0.1:7946 --admin 127.0.0.1:0
  laminar node --config node.toml --keys laminar.keys --state /var/lib/laminar/state
  laminar node --id c --shards 4 --call engine:main      four processes, one address

exit codes: 0 left after SIGTERM, SIGINT or SIGHUP, 1 failed (another node has its id, say),
2 usage, 129 130 143 ended at once by a second signal
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    node = add_command(
        add,
        "node",
        "run a member of a cluster",
        "Run a member of a cluster until a signal ends it, and print what happens there. It is a "
        "member for discovery and the KV, and to try things with: nobody consumes the rows that "
        "are sent to it, so whoever sends some waits once its window is full.",
        EXAMPLES,
    )
    node.add_argument("--id", metavar="ID", help="the node's id, unique in its cluster")
    add_settings(node)
    node.add_argument("--listen", metavar="HOST:PORT", help="for data over TCP and gossip over UDP")
    node.add_argument(
        "--advertise", metavar="HOST:PORT", help="where others reach it, if not at --listen"
    )
    node.add_argument(
        "--allow-unauthenticated",
        action="store_true",
        help="listen beyond this machine without keys or TLS, for whoever can connect",
    )
    node.add_argument(
        "--call", metavar="MODULE:FUNCTION", help="run `await FUNCTION(node)` until it returns"
    )
    node.add_argument(
        "--shards", type=int, metavar="N", help="run N processes behind the address of the node"
    )
    node.add_argument(
        "--restart",
        action="store_true",
        help="when a shard dies, start all again (default: all stop)",
    )
    node.add_argument(
        "--state",
        metavar="FILE",
        help="where the node remembers its incarnation, so that its next life is newer even if "
        "the clock went back",
    )
    node.add_argument(
        "--admin",
        metavar="HOST:PORT",
        help=f"where operators ask over HTTP (default {ADMIN_ADDR}), or none",
    )
    node.add_argument(
        "--admin-allow-remote",
        action="store_true",
        help="let other machines ask there, too: whoever can connect, without a key",
    )
    node.add_argument("--json", action="store_true", help="one JSON object per line")
