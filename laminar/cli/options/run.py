"""Options of ``laminar run``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import Adder, add_command
from laminar.cli.options.workers import add_hosting_flags

EXAMPLES: Final = """\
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


def register(add: Adder) -> None:
    """Add the command and its options."""
    run = add_command(
        add,
        "run",
        "run the streaming job that a Python file defines",
        "Run the job in the variable `job` of a Python file, with exactly-once\n"
        "processing. Failed workers are replaced, and running the same command again\n"
        "resumes from the last checkpoint.",
        EXAMPLES,
    )
    run.add_argument("file", metavar="FILE", help="Python file that defines `job`")
    run.add_argument(
        "--workers", type=int, metavar="N", help="worker processes (default: up to one per core)"
    )
    run.add_argument(
        "--store",
        default="state",
        metavar="DIR",
        help="checkpoint store: a folder or a URI (default state)",
    )
    run.add_argument("--name", help="job name in the store (default: from the file name)")
    run.add_argument(
        "--checkpoint-every",
        type=float,
        default=1.0,
        metavar="SECONDS",
        help="checkpoint interval (default 1)",
    )
    run.add_argument(
        "--available-now",
        action="store_true",
        help="read what the sources have now, commit it and exit; the next run continues there",
    )
    run.add_argument(
        "--allow-duplicates",
        action="store_true",
        help="continue although the store is missing or older than the output; rows may repeat",
    )
    run.add_argument(
        "--allow-incomplete",
        action="store_true",
        help="resume with a new aggregate or stateful step, which lacks the rows read before",
    )
    run.add_argument(
        "--admin",
        metavar="HOST:PORT",
        help="serve a dashboard and /metrics at this address (default: disabled)",
    )
    run.add_argument(
        "--node",
        metavar="FILE",
        help="settings file of a node with `voters`, for failover: the same command on the other "
        "nodes runs as a standby and takes over if this one fails",
    )
    add_hosting_flags(run)
