"""Options of ``laminar doctor``."""

from __future__ import annotations

import argparse
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_settings

EXAMPLES: Final = """\
examples:
  laminar doctor --seed 10.0.0.1:7946 --keys laminar.keys --expect 5
  laminar doctor --config node.toml --expect a,b,c

exit codes: 0 healthy, 1 problems found, 2 usage
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    doctor = add_command(
        add,
        "doctor",
        "diagnose cluster connectivity and quorum",
        "Probe the seeds and all known members, including dead ones, over TCP and UDP,\n"
        "and compare their membership views. Pass --expect to check that no node is\n"
        "missing.",
        EXAMPLES,
    )
    add_settings(doctor)
    doctor.add_argument(
        "--expect",
        type=_expected,
        metavar="N|ID,ID",
        help="expected number of nodes, or their ids",
    )
    doctor.add_argument(
        "--id",
        metavar="ID",
        help="node id to use in handshakes (default doctor-HOST); with TLS, it must match the "
        "certificate",
    )
    doctor.add_argument(
        "--timeout",
        type=float,
        default=3.0,
        metavar="SECONDS",
        help="timeout for each probe (default 3)",
    )
    doctor.add_argument("--json", action="store_true", help="print JSON")
    back = doctor.add_argument_group("reverse probe").add_argument
    back(
        "--listen",
        metavar="HOST:PORT",
        help="join as a guest, and have each node connect back to this address",
    )
    back(
        "--advertise",
        metavar="HOST:PORT",
        help="address that nodes connect back to (default: --listen)",
    )
    back("--allow-unauthenticated", action="store_true", help="use no key, like the nodes")


def _expected(text: str) -> int | frozenset[str]:
    """``5``, or ``a,b,c``."""
    names = frozenset(filter(None, map(str.strip, text.split(","))))
    if not names:
        raise argparse.ArgumentTypeError("expected a number, or node ids like a,b,c")
    return int(text) if text.isascii() and text.isdigit() else names
