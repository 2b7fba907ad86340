"""Options of ``laminar manifest``."""

from __future__ import annotations

import argparse
from typing import Final

import laminar
from laminar.cli.options.common import Adder, add_command, size
from laminar.hosting.clusters.manifest import SCRATCH_BYTES, USER

EXAMPLES: Final = """\
examples:
  laminar manifest --volume lake:/lake shuffle /lake/events --by user --out /lake/by_user \\
      --workers 16 | kubectl apply -f -
  kubectl logs -f job/laminar
"""


def register(add: Adder) -> None:
    """Add the command and its options."""
    manifest = add_command(
        add,
        "manifest",
        "print a Kubernetes manifest for a batch or streaming job",
        "Print the manifest of an Indexed Job whose pods run `laminar shuffle`, `map`, `sql` or "
        "`laminar run`, with its Service and Secret.",
        EXAMPLES,
    )
    option = manifest.add_argument
    option("--name", default="laminar", help="name of the Kubernetes Job (default laminar)")
    option(
        "--image",
        default=f"laminar:{laminar.__version__}",
        help="container image with Laminar and your job's dependencies (default %(default)s)",
    )
    option(
        "--volume",
        action="append",
        default=[],
        metavar="CLAIM:PATH",
        help="mount a PersistentVolumeClaim that all pods can write to; may be repeated",
    )
    option(
        "--scratch",
        type=size,
        default=SCRATCH_BYTES,
        metavar="SIZE",
        help=f"disk space that each pod requests for spills (default {SCRATCH_BYTES >> 30}GiB)",
    )
    option(
        "--env-secret",
        action="append",
        default=[],
        metavar="NAME",
        help="a Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID; may be "
        "repeated",
    )
    option(
        "--service-account", default="default", metavar="NAME", help="service account of the pods"
    )
    option(
        "--user",
        default=str(USER),
        metavar="UID[:GID]",
        help="user and group of the pods (default %(default)s); 0 runs them as root",
    )
    option(
        "--key-secret",
        metavar="NAME",
        help="use the entry `keys` of this existing Secret instead of generating a key",
    )
    option("job", choices=["shuffle", "map", "sql", "run"], help="command that the pods run")
    option("arguments", nargs=argparse.REMAINDER, metavar="…", help="arguments of that command")
