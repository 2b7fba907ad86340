"""Options of ``laminar run``."""

from __future__ import annotations

from typing import Final

from laminar.cli.options.common import (
    Adder,
    add_command,
    add_hosting,
)

EXAMPLES: Final = """\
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


def register(add: Adder) -> None:
    """Add the command and its options."""
    run = add_command(
        add,
        "run",
        "run the streaming job that a Python file defines",
        "Run the job in the variable `job` of a Python file, with worker processes on this "
        "machine. Every row counts once, whatever process dies: workers are replaced, and the same "
        "command goes on from the last checkpoint.",
        EXAMPLES,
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
