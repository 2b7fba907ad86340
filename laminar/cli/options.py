"""The command lines of the commands that run, ask and examine nodes. Imports nothing heavy."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

import laminar
from laminar.config import ADMIN_ADDR

Adder: TypeAlias = Callable[..., argparse.ArgumentParser]
"""Adds a command with its name."""

ADMIN_VARIABLE: Final = "LAMINAR_ADMIN"

NODE_EXAMPLES: Final = """\
examples:
  laminar node --id a --listen 127.0.0.1:7946
  laminar node --id b --listen 127.0.0.1:0 --seed 127.0.0.1:7946 --admin 127.0.0.1:0
  laminar node --config node.toml --keys laminar.keys --state /var/lib/laminar/state
  laminar node --id c --shards 4 --call engine:main      four processes, one address

exit codes: 0 left after SIGTERM, SIGINT or SIGHUP, 1 failed (another node has its id, say),
2 usage, 129 130 143 ended at once by a second signal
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

exit codes: 0 nothing is wrong, 1 something is, 2 usage
"""

KEYS_EXAMPLES: Final = """\
examples:
  laminar keys new laminar.keys
  laminar keys add laminar.keys
  laminar keys use laminar.keys 5ce53a2d1b9f0c44
"""


CHECKPOINTS_EXAMPLES: Final = """\
examples:
  laminar checkpoints list state/
  laminar checkpoints show state/ 17 --json
  laminar checkpoints verify s3://bucket/state

exit codes: 0 nothing is wrong, 1 something is damaged or cannot be reached, 2 usage
"""

RUN_EXAMPLES: Final = """\
examples:
  laminar run job.py
  laminar run job.py --workers 4 --store /var/lib/sums --checkpoint-every 5

job.py defines the job:
  from laminar import flow
  job = flow.read(flow.files("clicks/*.parquet")).key_by("user").aggregate(
      clicks="count").write(flow.parquet("out/"))

exit codes: 0 finished, now or before, 1 failed, 2 usage, 130 interrupted; after the last two the
same command goes on from the last checkpoint
"""

MANIFEST_EXAMPLES: Final = """\
examples:
  laminar manifest --volume lake:/lake shuffle /lake/events --by user --out /lake/by_user \\
      --workers 16 | kubectl apply -f -
  kubectl logs -f job/laminar
"""


def add_commands(add: Adder) -> None:
    """All commands but ``shuffle``."""
    _add_run(add)
    _add_manifest(add)
    _add_checkpoints(add)
    _add_node(add)
    _add_members(add)
    _add_top(add)
    _add_kv(add)
    _add_doctor(add)
    _add_keys(add)


def add_hosting(parser: argparse.ArgumentParser) -> None:
    """Where workers run."""
    add = parser.add_argument
    add(
        "--on",
        choices=["ray", "dask", "kubernetes"],
        help="run the workers on a cluster (default: on this machine)",
    )
    add("--scheduler", metavar="ADDR", help="of that cluster, like tcp://10.0.0.1:8786")
    add(
        "--advertise",
        metavar="HOST:PORT",
        help="where the cluster reaches this process, if that is not the address that leads there",
    )


def node_settings(arguments: argparse.Namespace) -> dict[str, object]:
    """What the flags of a node set, by the names of :func:`laminar.node.settings.read_config`."""
    given: Mapping[str, Any] = vars(arguments)
    flags = {
        "node": given.get("id"),
        "listen": given.get("listen"),
        "advertise": given.get("advertise"),
        "seeds": arguments.seed,
        "shuffle.cluster": arguments.cluster,
        "shuffle.allow_unauthenticated": given.get("allow_unauthenticated") or None,
        "keys_file": arguments.keys,
        "state_file": given.get("state"),
    }
    return {name: value for name, value in flags.items() if value is not None}


def _add_run(add: Adder) -> None:
    run = add_command(
        add,
        "run",
        "run the streaming job that a Python file defines",
        "Run the job in the variable `job` of a Python file, with worker processes on this "
        "machine. Every row counts once, whatever process dies: workers are replaced, and the same "
        "command goes on from the last checkpoint.",
        RUN_EXAMPLES,
    )
    run.add_argument("file", metavar="FILE")
    run.add_argument(
        "--workers", type=int, metavar="N", help="worker processes (default: one per core)"
    )
    run.add_argument(
        "--store",
        default="state",
        metavar="DIR",
        help="where checkpoints are kept: a folder or a URI (default state)",
    )
    run.add_argument("--name", help="of the job in the store (default: that of the file)")
    run.add_argument(
        "--checkpoint-every",
        type=float,
        default=1.0,
        metavar="SECONDS",
        help="pause between two checkpoints (default 1)",
    )
    run.add_argument(
        "--admin",
        metavar="HOST:PORT",
        help="serve a dashboard and /metrics there (default: do not)",
    )
    run.add_argument(
        "--node",
        metavar="FILE",
        help="the settings of a node with `voters`: the same command on the others stands by, and "
        "goes on when this one dies",
    )
    add_hosting(run)


def _add_manifest(add: Adder) -> None:
    manifest = add_command(
        add,
        "manifest",
        "have Kubernetes run a shuffle or a streaming job",
        "Print the manifest of an Indexed Job whose pods run `laminar shuffle` or `laminar run`, "
        "and of all that it needs.",
        MANIFEST_EXAMPLES,
    )
    option = manifest.add_argument
    option("--name", default="laminar", help="of the job (default laminar)")
    option(
        "--image",
        default=f"laminar:{laminar.__version__}",
        help="that has Laminar, and what your functions import (default %(default)s)",
    )
    option(
        "--volume",
        action="append",
        default=[],
        metavar="CLAIM:PATH",
        help="mount a volume claim, which all pods may write to; may be repeated",
    )
    option(
        "--env-secret",
        action="append",
        default=[],
        metavar="NAME",
        help="a Secret whose keys become variables, such as AWS_ACCESS_KEY_ID; may be repeated",
    )
    option("--service-account", default="default", metavar="NAME", help="as whom the pods run")
    option("job", choices=["shuffle", "run"], help="what the pods are to run")
    option("arguments", nargs=argparse.REMAINDER, metavar="…", help="as that command has them")


def _add_checkpoints(add: Adder) -> None:
    checkpoints = add_command(
        add,
        "checkpoints",
        "list, show and verify the checkpoints of streaming jobs",
        "Look into the store of streaming jobs, also while they run.",
        CHECKPOINTS_EXAMPLES,
    )
    actions = checkpoints.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("list", "list all checkpoints that are kept"),
        ("show", "show what is in one checkpoint, by default the newest"),
        ("verify", "read all checkpoints, and name what is missing or damaged"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument("store", metavar="STORE", help="a folder or a URI, as jobs have it")
        if name == "show":
            action.add_argument("id", metavar="ID", nargs="?", type=int)
        action.add_argument("--job", metavar="NAME", help="only of this job (default: all)")
        if name != "verify":
            action.add_argument("--json", action="store_true", help="print JSON")


def _add_node(add: Adder) -> None:
    node = add_command(
        add,
        "node",
        "run a member of a cluster",
        "Run a member of a cluster until a signal ends it, and print what happens there. It is a "
        "member for discovery and the KV, and to try things with: nobody consumes the rows that "
        "are sent to it, so whoever sends some waits once its window is full.",
        NODE_EXAMPLES,
    )
    node.add_argument("--id", metavar="ID", help="the node's id, unique in its cluster")
    _add_settings(node)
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


def _add_settings(parser: argparse.ArgumentParser) -> None:
    """What a node and those who examine it have in common."""
    add = parser.add_argument
    add(
        "--config",
        metavar="FILE",
        help="settings in TOML; the environment (LAMINAR_SEEDS, …) beats them, and flags beat both",
    )
    add(
        "--seed",
        action="append",
        metavar="HOST:PORT",
        help="where some node of the cluster listens; may be repeated",
    )
    add("--cluster", metavar="NAME", help="only nodes of one name see each other")
    add("--keys", metavar="FILE", help="the keys that the nodes share; see laminar keys")


def _add_members(add: Adder) -> None:
    members = add_command(
        add,
        "members",
        "show the members of a cluster",
        "Show the members of a cluster as one node sees them: SINCE is when each one started, or "
        "died or left, and DATA whether rows have a connection from (in) or to it (out).",
        MEMBERS_EXAMPLES,
    )
    members.add_argument("--watch", action="store_true", help="go on, with a line per change")
    add_asking(members)


def _add_top(add: Adder) -> None:
    top = add_command(
        add,
        "top",
        "show what goes on at a node, or in a run",
        "Show the dashboard of a node, or of a `laminar shuffle --dashboard`, in the terminal: how "
        "far it is, how fast, and who waits for whom. Elsewhere, or with --json, once.",
        TOP_EXAMPLES,
    )
    add_asking(top)


def _add_kv(add: Adder) -> None:
    kv = add_command(
        add,
        "kv",
        "read the keys of the nodes",
        "Read what the nodes tell of themselves, as one node sees it.",
        KV_EXAMPLES,
    )
    actions = kv.add_subparsers(dest="action", metavar="ACTION", required=True)
    get = actions.add_parser("get", help="one value", description="Print one value.")
    get.add_argument("node", metavar="NODE", help="whose")
    get.add_argument("key", metavar="KEY")
    add_asking(get)
    for name, title in (
        ("scan", "all keys that begin with PREFIX"),
        ("watch", "the same, and then every change"),
    ):
        action = actions.add_parser(name, help=title, description=f"Print {title}.")
        action.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
        add_asking(action)


def _add_doctor(add: Adder) -> None:
    doctor = add_command(
        add,
        "doctor",
        "find out what is wrong in a cluster",
        "Probe the seeds and all members that anybody knows, the dead ones too, over TCP and UDP, "
        "and compare whom they see. Says that all is well only if those answer that are expected.",
        DOCTOR_EXAMPLES,
    )
    _add_settings(doctor)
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


def _expected(text: str) -> int | frozenset[str]:
    """``5``, or ``a,b,c``."""
    names = frozenset(filter(None, map(str.strip, text.split(","))))
    if not names:
        raise argparse.ArgumentTypeError("give a number, or the ids of nodes: a,b,c")
    return int(text) if text.isascii() and text.isdigit() else names


def _add_keys(add: Adder) -> None:
    keys = add_command(
        add,
        "keys",
        "make, show and change the file of a cluster's keys",
        "Make, show and change keyring files. Nodes read theirs again when it changes, so a key is "
        "replaced while they run: add, use, remove, and copy the file to all nodes after each.",
        KEYS_EXAMPLES,
    )
    actions = keys.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("new", "make a file with one new key"),
        ("show", "show the ids of the keys in a file, never the keys"),
        ("add", "add a new key, which opens and does not seal yet"),
        ("use", "have the key ID seal from now on"),
        ("remove", "remove the key ID, which must not be the one that seals"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        action.add_argument("file", metavar="FILE")
        if name in ("use", "remove"):
            action.add_argument("id", metavar="ID")
        if name == "show":
            action.add_argument("--json", action="store_true", help="print JSON")


def _addr(text: str) -> str:
    """An address, also as a URL: that is how a node prints where its admin server is."""
    if text == "none":  # as a node may have it
        whence = f", as {ADMIN_VARIABLE} says" if os.environ.get(ADMIN_VARIABLE) == text else ""
        raise argparse.ArgumentTypeError(
            f"nobody can be asked at 'none'{whence}: give --admin HOST:PORT, that of a node with "
            "an admin server"
        )
    return text.removeprefix("http://").rstrip("/")


def add_asking(parser: argparse.ArgumentParser) -> None:
    """Which node to ask, and how to print what it says."""
    parser.add_argument(
        "--admin",
        metavar="HOST:PORT",
        type=_addr,
        default=os.environ.get(ADMIN_VARIABLE, ADMIN_ADDR),
        help=f"the admin address of the node to ask (default ${ADMIN_VARIABLE}, or {ADMIN_ADDR})",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def add_command(
    add: Adder, name: str, title: str, description: str, examples: str
) -> argparse.ArgumentParser:
    """Add the command ``name``, and return its parser."""
    return add(
        name,
        help=title,
        description=description,
        epilog=examples,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
