"""Options of the commands for streaming jobs: ``run`` and ``checkpoints``."""

from __future__ import annotations

from functools import partial
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_option
from laminar.cli.options.workers import add_hosting_flags

RUN_EXAMPLES: Final = """\
examples:
  laminar run job.py
  laminar run job.py --workers 4 --store /var/lib/sums --checkpoint-every 5
  laminar run job.py --available-now --store s3://lake/state

job.py defines the job:
  from laminar import flow
  job = flow.read(flow.files("clicks/*.parquet")).key_by("user").aggregate(
      clicks="count").write(flow.parquet("out/"))

exit codes: 0 finished, already finished or caught up, 1 failed, 2 usage, 130 interrupted; after
1 or 130 the same command resumes from the last checkpoint
"""
CHECKPOINTS_EXAMPLES: Final = """\
examples:
  laminar checkpoints list state/
  laminar checkpoints show state/ 17 --json
  laminar checkpoints verify s3://bucket/state

exit codes: 0 success, 1 the store is corrupt or unreachable, 2 usage
"""


def register(add: Adder) -> None:
    """Add these commands."""
    _add_run(add)
    _add_checkpoints(add)


def _add_run(add: Adder) -> None:
    run = add_command(
        add,
        "run",
        "run the streaming job that a Python file defines",
        "Run the job in the variable `job` of a Python file, with exactly-once\n"
        "processing. Failed workers are replaced, and running the same command again\n"
        "resumes from the last checkpoint.",
        RUN_EXAMPLES,
    )
    option = partial(add_option, run)
    option("file FILE", "Python file that defines `job`")
    option("--workers N", "worker processes (default: up to one per core)")
    option("--store DIR", "checkpoint store: a folder or a URI (default state)", default="state")
    option("--name NAME", "job name in the store (default: from the file name)")
    option("--checkpoint-every SECONDS", "checkpoint interval (default 1)", default=1.0)
    option(
        "--available-now",
        "read what the sources have now, commit it and exit; the next run continues there",
    )
    option(
        "--allow-duplicates",
        "continue although the store is missing or older than the output; rows may repeat",
    )
    option(
        "--allow-incomplete",
        "resume with a new aggregate or stateful step, which lacks the rows read before",
    )
    option(
        "--admin HOST:PORT", "serve a dashboard and /metrics at this address (default: disabled)"
    )
    option(
        "--node FILE",
        "settings file of a node with `voters`, for failover: the same command on the other nodes "
        "runs as a standby and takes over if this one fails",
    )
    add_hosting_flags(run)


def _add_checkpoints(add: Adder) -> None:
    checkpoints = add_command(
        add,
        "checkpoints",
        "list, show and verify the checkpoints of streaming jobs",
        "Inspect a checkpoint store. This is safe while jobs are running.",
        CHECKPOINTS_EXAMPLES,
    )
    actions = checkpoints.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, title in (
        ("list", "list the retained checkpoints"),
        ("show", "show the contents of one checkpoint"),
        ("verify", "read all checkpoints and report missing or corrupt files"),
    ):
        action = actions.add_parser(name, help=title, description=f"{title.capitalize()}.")
        add_option(action, "store STORE", "checkpoint store: a folder or a URI")
        if name == "show":
            add_option(action, "id ID", "checkpoint id (default: the latest)", nargs="?", type=int)
        add_option(action, "--job NAME", "select one job (default: all jobs)")
        if name != "verify":
            add_option(action, "--json", "print JSON")
