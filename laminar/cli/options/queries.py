"""Options of the commands that run a query on named inputs: ``map`` and ``sql``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_option, run_name
from laminar.cli.options.inputs import add_input_options
from laminar.cli.options.outputs import add_output_options
from laminar.cli.options.shuffle import add_execution_options, add_job_options

MAP_DESCRIPTION: Final = """\
Partition the inputs by key, run a DuckDB query ONCE PER PARTITION, and concatenate the results.

The output equals that of one query over all rows if rows with different keys never interact:
filters, projections, joins on the key, and GROUP BY, DISTINCT or window PARTITION BY clauses that
include the whole key. Anything else, such as a global count(*), ORDER BY or LIMIT, is refused
without --per-partition; `laminar sql` runs such a query over all rows. Only the columns that the
query uses are read.
"""

MAP_EXAMPLES: Final = """\
example:
  laminar map --input orders=orders/ --by orders=o_orderkey \\
      --input items=lineitem/ --by items=l_orderkey --out joined/ \\
      --sql 'select o_custkey, l_partkey from orders join items on o_orderkey = l_orderkey'

Exit codes are those of laminar shuffle.
"""

SQL_DESCRIPTION: Final = """\
Run a query over all rows of the inputs. DataFusion plans and executes it, and Laminar moves its
rows between the workers. Without --out, the result is printed as a table, or with --json as one
object per row. Requires the extra `sql`.
"""

SQL_EXAMPLES: Final = """\
example:
  laminar sql 'select o_custkey, count(*) from orders group by 1 order by 2 desc limit 10' \\
      --input orders=orders/

Exit codes are those of laminar shuffle.
"""


def register(add: Adder) -> None:
    """Add these commands."""
    _add_map(add)
    _add_sql(add)


def _add_map(add_parser: Adder) -> None:
    parser = add_command(
        add_parser,
        "map",
        "run a SQL query on each partition of one or more inputs",
        MAP_DESCRIPTION,
        MAP_EXAMPLES,
        usage="%(prog)s --sql QUERY --input NAME=PATH --by NAME=COL --out DIR [options]",
        conflict_handler="resolve",  # some input options are per input here
    )
    add = partial(add_option, parser)
    add("--sql QUERY", "the query; each input is a table", required=True)
    _add_named_inputs(parser, with_keys=True)
    add_job_options(parser)
    add("--per-partition", "allow clauses that apply to each partition separately")
    add("--resume", "keep the partitions that an interrupted run into --out has finished")
    add(
        "--resume-name NAME",
        "name this run, and resume only a run with the same name, even if its query differed",
        type=run_name,
    )
    add_output_options(parser)
    add_execution_options(parser)


def _add_sql(add_parser: Adder) -> None:
    parser = add_command(
        add_parser,
        "sql",
        "run a SQL query across workers",
        SQL_DESCRIPTION,
        SQL_EXAMPLES,
        usage="%(prog)s QUERY [--input NAME=PATH] [--out DIR] [options]",
        conflict_handler="resolve",  # some input options are per input here
    )
    add = partial(add_option, parser)
    add("query QUERY", "the query, after any CREATE VIEW statements; each input is a table")
    _add_named_inputs(parser, with_keys=False)
    add(
        "--param NAME=VALUE",
        'the value of $NAME: JSON, such as 5, true, null, [1,2] or "007", or else text',
        action="append",
        default=[],
    )
    add(
        "--time-zone ZONE",
        "the zone of all timestamps that have one, like Europe/Berlin (default: their own)",
    )
    add_job_options(parser)
    add("--explain", "print the stages; run nothing")
    add_output_options(parser)
    add_execution_options(parser, json_help="print JSON: the summary, or without --out each row")


def _add_named_inputs(parser: argparse.ArgumentParser, *, with_keys: bool) -> None:
    add_input_options(parser)
    parser.set_defaults(select=None, where=None, csv_types=None, folder_types=None, bad_rows=None)
    parser.set_defaults(json_types=None, dry_run=False, split_hot_keys=False)
    add = partial(add_option, parser)
    for option, metavar, text in (
        ("input", "NAME=PATH", "a file, folder, glob, table or URI; a NAME may have several"),
        ("by", "NAME=COL[,COL]", "the key of an input"),
        ("broadcast", "NAME", "broadcast a small input without a key to every partition"),
        ("select", "NAME=COL[,COL]", "read and shuffle only these columns of an input"),
        (
            "where",
            "NAME=SQL",
            "filter an input before the shuffle; 7 / 2 is 3.5 here, but 3 in laminar sql",
        ),
        ("csv-types", "NAME=COL=TYPE", "the type of a CSV column, like orders=zip=text"),
        ("folder-types", "NAME=COL=TYPE", "the type of a column that partition folders define"),
        ("json-types", "NAME=COL=TYPE", "the type of a JSON field, like events=day=date"),
        ("bad-rows", "NAME=PATH", "skip the malformed rows of an input and list them at PATH"),
    ):
        if not with_keys and option in ("by", "broadcast"):
            continue
        add(
            f"--{option} {metavar}",
            text,
            dest=f"named_{option.replace('-', '_')}",
            action="append",
            default=[],
            required=with_keys and option in ("input", "by"),
        )
    add("--partitions N", "number of partitions (default: from the input size and --memory-limit)")
