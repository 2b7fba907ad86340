"""Options of the commands for deployment and monitoring: ``manifest``, ``top`` and ``doctor``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import Final

import laminar
from laminar.cli.options.common import (
    Adder,
    add_command,
    add_option,
    add_query_options,
    add_settings,
)
from laminar.hosting.clusters.manifest import SCRATCH_BYTES, USER

MANIFEST_EXAMPLES: Final = """\
examples:
  laminar manifest --volume lake:/lake shuffle /lake/events --by user --out /lake/by_user \\
      --workers 16 | kubectl apply -f -
  kubectl logs -f job/laminar
"""
TOP_EXAMPLES: Final = """\
examples:
  laminar top
  laminar top --admin 127.0.0.1:40123      the address that laminar shuffle --dashboard prints
  laminar top --json | jq .findings
"""
DOCTOR_EXAMPLES: Final = """\
examples:
  laminar doctor --seed 10.0.0.1:7946 --keys laminar.keys --expect 5
  laminar doctor --config node.toml --expect a,b,c

exit codes: 0 healthy, 1 problems found, 2 usage
"""


def register(add: Adder) -> None:
    """Add these commands."""
    _add_manifest(add)
    _add_top(add)
    _add_doctor(add)


def _add_manifest(add: Adder) -> None:
    manifest = add_command(
        add,
        "manifest",
        "print a Kubernetes manifest for a batch or streaming job",
        "Print the manifest of an Indexed Job whose pods run `laminar shuffle`, `map`, `sql` or "
        "`laminar run`, with its Service and Secret.",
        MANIFEST_EXAMPLES,
    )
    option = partial(add_option, manifest)
    option("--name NAME", "name of the Kubernetes Job (default laminar)", default="laminar")
    option(
        "--image IMAGE",
        "container image with Laminar and your job's dependencies (default %(default)s)",
        default=f"laminar:{laminar.__version__}",
    )
    option(
        "--volume CLAIM:PATH",
        "mount a PersistentVolumeClaim that all pods can write to; may be repeated",
        action="append",
        default=[],
    )
    option(
        "--scratch SIZE",
        f"disk space that each pod requests for spills (default {SCRATCH_BYTES >> 30}GiB)",
        default=SCRATCH_BYTES,
    )
    option(
        "--env-secret NAME",
        "a Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID; may be "
        "repeated",
        action="append",
        default=[],
    )
    option("--service-account NAME", "service account of the pods", default="default")
    option(
        "--user UID[:GID]",
        "user and group of the pods (default %(default)s); 0 runs them as root",
        default=str(USER),
    )
    option(
        "--key-secret NAME",
        "use the entry `keys` of this existing Secret instead of generating a key",
    )
    option("job", "command that the pods run", choices=["shuffle", "map", "sql", "run"])
    option("arguments …", "arguments of that command", nargs=argparse.REMAINDER)


def _add_top(add: Adder) -> None:
    top = add_command(
        add,
        "top",
        "monitor a node or a running job",
        "Show the progress, throughput and backpressure of a node or of `laminar shuffle\n"
        "--dashboard`. Prints a single snapshot with --json, or when the output is not a\n"
        "terminal.",
        TOP_EXAMPLES,
    )
    add_query_options(top)


def _add_doctor(add: Adder) -> None:
    doctor = add_command(
        add,
        "doctor",
        "diagnose cluster connectivity and quorum",
        "Probe the seeds and all known members, including dead ones, over TCP and UDP,\n"
        "and compare their membership views. Pass --expect to check that no node is\n"
        "missing.",
        DOCTOR_EXAMPLES,
    )
    option = partial(add_option, doctor)
    add_settings(doctor)
    option("--expect N|ID,ID", "expected number of nodes, or their ids", type=_expected)
    option(
        "--id ID",
        "node id to use in handshakes (default doctor-HOST); with TLS, it must match the "
        "certificate",
    )
    option("--timeout SECONDS", "timeout for each probe (default 3)", default=3.0)
    option("--json", "print JSON")
    back = partial(add_option, doctor.add_argument_group("reverse probe"))
    back("--listen HOST:PORT", "join as a guest, and have each node connect back to this address")
    back("--advertise HOST:PORT", "address that nodes connect back to (default: --listen)")
    back("--allow-unauthenticated", "use no key, like the nodes")


def _expected(text: str) -> int | frozenset[str]:
    """``5``, or ``a,b,c``."""
    names = frozenset(filter(None, map(str.strip, text.split(","))))
    if not names:
        raise argparse.ArgumentTypeError("expected a number, or node ids like a,b,c")
    return int(text) if text.isascii() and text.isdigit() else names
