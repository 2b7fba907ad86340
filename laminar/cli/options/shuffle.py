"""Options of ``laminar shuffle``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import Final

from laminar.batch.request.options import DASHBOARD_ADDR
from laminar.cli.options.common import Adder, add_command, add_option, folder, run_name
from laminar.cli.options.inputs import add_input_options
from laminar.cli.options.outputs import add_output_options
from laminar.cli.options.workers import add_worker_flags
from laminar.partition.hash_names import HASH_NAMES

JSON_HELP: Final = "print one JSON object instead of a summary"


EXAMPLES: Final = """\
examples:
  laminar shuffle orders/ --by customer_id --out by_customer
  laminar shuffle docs/ --seed 7 --partitions 1024 --out shards
  laminar shuffle 'logs/2026-*.parquet' --by host,service --out by_host \\
      --partitions 64 --compression zstd --memory-limit 512MiB
  laminar shuffle s3://lake/events --by user --partitions 256 --out s3://lake/by_user
  laminar shuffle sales.csv --by customer --out by_customer --csv-delimiter ';' \\
      --select customer,day,amount --where "amount > 0 and day >= '2026-01-01'"

exit codes: 0 done, 1 failed (and no output), 2 usage, 3 done but the summary could not be
written, 129 130 143 stopped by SIGHUP, SIGINT or SIGTERM (and no output)
"""


def register(add_parser: Adder) -> None:
    """Add the command and its options."""
    shuffle = add_command(
        add_parser,
        "shuffle",
        "repartition Parquet, Arrow, CSV or JSON files, by key or at random",
        "Hash-partition files by one or more columns, so that rows with equal keys are in\n"
        "the same partition. The schema is preserved, and Hive partition folders like\n"
        "day=3 each add a column. The output is committed when the run succeeds; a failed\n"
        "run publishes nothing.",
        EXAMPLES,
        usage="%(prog)s INPUT [INPUT ...] (--by COL[,COL] | --seed N) --out DIR [options]",
    )
    add = partial(add_option, shuffle)
    add(
        "inputs INPUT",
        "Parquet, Arrow IPC, CSV or JSON lines files, Delta or Iceberg tables, folders, globs, or "
        "URIs (file:, s3:, gs:, az:, hdfs:, iceberg:CATALOG.NAMESPACE.TABLE)",
        nargs="+",
    )
    add(
        "--by COL[,COL]",
        "key columns; may be repeated. Quote names with commas or surrounding spaces as in CSV: "
        "--by '\"a, b\",c'. With only --partition-by, the rows of a folder are in one partition",
        action="append",
        default=[],
    )
    add("--partitions N", "number of partitions (default 16)", default=16)
    add_job_options(shuffle)
    add(
        "--seed N",
        "instead of --by: put the rows in a random order, in partitions of equal size; the same "
        "files and seed always give the same order",
    )
    add(
        "--hash",
        "hash function (default laminar); with spark or iceberg, the partitions are that engine's "
        "buckets, and spark also prints the CREATE TABLE statement",
        default="laminar",
        choices=HASH_NAMES,
    )
    add("--dry-run", "show the inputs, outputs and memory needs without writing anything")
    add(
        "--split-hot-keys",
        "spread skewed partitions over all workers; each such partition is written as several "
        "files, part-00007-…",
    )
    add = partial(add_option, shuffle.add_argument_group("resuming"))
    add("--resume", "resume an interrupted run of the same command")
    add(
        "--resume-name NAME",
        "name this run, and resume only an interrupted run with the same name",
        type=run_name,
    )
    add(
        "--save-every SECONDS",
        "minimum interval between resume checkpoints; a shorter run writes one file per partition "
        "(default 120)",
        default=120.0,
    )
    add_input_options(shuffle)
    add_output_options(shuffle)
    add_execution_options(shuffle)


def add_job_options(parser: argparse.ArgumentParser) -> None:
    """Add the main options that all batch jobs share."""
    add = partial(add_option, parser)
    add(
        "--out DIR",
        "output folder or object storage URI (s3://, gs://, az://); must be empty or not exist. "
        "Optional with --table",
        type=folder,
    )
    add("--overwrite", "replace an earlier output of this command")
    add("--format", "output format", default="parquet", choices=["parquet", "arrow"])
    add(
        "--compression CODEC",
        "parquet: snappy (default), zstd, lz4, gzip, brotli, none; "
        "arrow: none (default), lz4, zstd",
    )


def add_execution_options(parser: argparse.ArgumentParser, *, json_help: str = JSON_HELP) -> None:
    """Add the options for the workers and the reports of a batch job."""
    add_worker_flags(parser)
    add = partial(add_option, parser.add_argument_group("reporting"))
    add(
        "--dashboard",
        "serve a web dashboard on localhost and print its URL",
        action="store_const",
        const=DASHBOARD_ADDR,
    )
    add(
        "--dashboard-listen HOST:PORT",
        "serve the dashboard at this address, without encryption",
        dest="dashboard",
    )
    add(
        "--report FILE.html",
        "write the dashboard's page to this file when the job ends, also if it fails",
    )
    add("--json", json_help)
    add("--quiet", "suppress progress and the summary")
