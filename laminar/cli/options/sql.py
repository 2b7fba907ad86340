"""Options of ``laminar sql``."""

from __future__ import annotations

from functools import partial
from typing import Final

from laminar.cli.options.common import Adder, add_command, add_option
from laminar.cli.options.map import add_named_inputs
from laminar.cli.options.outputs import add_output_options
from laminar.cli.options.shuffle import add_execution_options, add_job_options

DESCRIPTION: Final = """\
Run a query over all rows of the inputs. DataFusion plans and executes it, and Laminar moves its
rows between the workers. Without --out, the result is printed as a table, or with --json as one
object per row. Requires the extra `sql`.
"""

EXAMPLES: Final = """\
example:
  laminar sql 'select o_custkey, count(*) from orders group by 1 order by 2 desc limit 10' \\
      --input orders=orders/

Exit codes are those of laminar shuffle.
"""


def register(add_parser: Adder) -> None:
    """Add the command and its options."""
    parser = add_command(
        add_parser,
        "sql",
        "run a SQL query across workers",
        DESCRIPTION,
        EXAMPLES,
        usage="%(prog)s QUERY [--input NAME=PATH] [--out DIR] [options]",
        conflict_handler="resolve",  # some input options are per input here
    )
    add = partial(add_option, parser)
    add("query QUERY", "the query, after any CREATE VIEW statements; each input is a table")
    add_named_inputs(parser, with_keys=False)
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
