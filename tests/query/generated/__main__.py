"""``python -m tests.query.generated FIRST [END]`` compares the queries of these seeds with DuckDB.

It fails if a result differs, or if 1 % of the queries that DuckDB runs are refused.
"""

import multiprocessing
import sys
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.query.generated.comparison import compare_all, print_failure
from tests.query.generated.queries import query
from tests.query.generated.tables import write_tables
from tests.seed_runner import seed_parser

SEEDS_PER_TASK = 100


def main():
    # Not run_simulator: the seeds of a task share their engines, whose threads forbid a fork.
    arguments = seed_parser(__doc__).parse_args()
    seeds = range(arguments.first, arguments.end or arguments.first + 1)
    if len(seeds) == 1:
        sys.stdout.write(f"{query(seeds[0]).text}\n")
    parts = [seeds[start:][:SEEDS_PER_TASK] for start in range(0, len(seeds), SEEDS_PER_TASK)]
    context = multiprocessing.get_context("spawn")
    with (
        tempfile.TemporaryDirectory() as folder,
        ProcessPoolExecutor(arguments.jobs, context) as pool,
    ):
        compare = partial(compare_all, tables=write_tables(Path(folder)), report=print_failure)
        counts, used = (sum(it, Counter()) for it in zip(*pool.map(compare, parts), strict=True))
    sys.stdout.write(f"{dict(counts)}\nmechanisms: {dict(used)}\n")
    compared = counts.total() - counts["not run by DuckDB"]
    return counts["different"] > 0 or 100 * counts["refused"] >= compared


if __name__ == "__main__":
    sys.exit(main())
