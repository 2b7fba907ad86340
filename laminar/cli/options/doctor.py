"""Options of ``laminar doctor``."""

from __future__ import annotations

import argparse
from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_command,
    add_settings,
)

EXAMPLES: Final = """\
examples:
  laminar doctor --seed 10.0.0.1:7946 --keys laminar.keys --expect 5
  laminar doctor --config node.toml --expect a,b,c

exit codes: 0 nothing is wrong, 1 something is, 2 usage
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    doctor = add_command(
        add,
        "doctor",
        "find out what is wrong in a cluster",
        "Probe the seeds and all members that anybody knows, the dead ones too, over TCP and UDP, "
        "and compare whom they see. Says that all is well only if those answer that are expected.",
        EXAMPLES,
    )
    add_settings(doctor)
    doctor.add_argument(
        "--expect",
        type=_expected,
        metavar="N|ID,ID",
        help="how many nodes there should be, or which",
    )
    doctor.add_argument(
        "--id",
        metavar="ID",
        help="as whom it introduces itself (default doctor-HOST); with TLS, one that its "
        "certificate names",
    )
    doctor.add_argument(
        "--timeout",
        type=float,
        default=3.0,
        metavar="SECONDS",
        help="longest time to wait for each answer (default 3)",
    )
    doctor.add_argument("--json", action="store_true", help="print JSON")
    back = doctor.add_argument_group("reverse probe").add_argument
    back("--listen", metavar="HOST:PORT", help="join as a guest, and have each node connect here")
    back("--advertise", metavar="HOST:PORT", help="the address for that, if not --listen")
    back("--allow-unauthenticated", action="store_true", help="listen beyond loopback without keys")
    old = doctor.add_argument_group("deprecated")
    old.add_argument("--admin", metavar="HOST:PORT", help="take seed and cluster from this node")


def _expected(text: str) -> int | frozenset[str]:
    """``5``, or ``a,b,c``."""
    names = frozenset(filter(None, map(str.strip, text.split(","))))
    if not names:
        raise argparse.ArgumentTypeError("give a number, or the ids of nodes: a,b,c")
    return int(text) if text.isascii() and text.isdigit() else names
