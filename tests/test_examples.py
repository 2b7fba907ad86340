"""Each example runs as a new user would run it, and prints what its page says.

Those that kill processes take long; ``make test-wheel`` runs them, too.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import laminar

# The examples import what the tests import, installed or not.
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(Path(laminar.__file__).parent.parent)}
EXAMPLES = Path(__file__).parent.parent / "examples"

PRINTS = {
    "discovery.py": r"""
bob is up
  bob got 'hello' from alice
bob restarted on another port
  bob got 'hello again' from alice
""",
    "cluster.py": r"""
lima receives words from all nodes
oslo receives words from all nodes
rome receives words from all nodes
tokyo receives words from all nodes
tokyo was killed and is restarting
lima reports: peer tokyo restarted
oslo reports: peer tokyo restarted
rome reports: peer tokyo restarted
lima receives words from all nodes
oslo receives words from all nodes
rome receives words from all nodes
tokyo receives words from all nodes
""",
    "partitioned_join.py": r"""
400,000 items matched an order
""",
    "engine.py": r"""
100,000 rows in order, from \d+ tasks
""",
    "stored_join.py": r"""
400,000 items matched an order
""",
    "shards.py": r"""
(lima(/[12])? has \d+ rows
){3}all shards of lima are done
""",
    "barriers.py": r"""
checkpoint 1: {'swift': 10, 'steady': 10}
  nothing below 10 will arrive from any source
checkpoint 2: {'swift': 20, 'steady': 20}
  nothing below 20 will arrive from any source
checkpoint 3: {'swift': 30, 'steady': 30}
  nothing below 30 will arrive from any source
3 checkpoints, all consistent
""",
    "recovery.py": r"""
lima has the sums of \d shops
oslo has the sums of \d shops
tokyo was killed
72000 cents: each receipt was counted exactly once
""",
    "running_count.py": r"""
25 lines counted; killing \w+
8850 words in total, 3177 of them 'the'
""",
    "hash_join.py": r"""
lima: \d+ orders of \d+ customers
oslo: \d+ orders of \d+ customers
tokyo: \d+ orders of \d+ customers
the join is complete and correct
""",
    "streaming.py": r"""
half of the clicks are read: killing a worker
worker-[12] \(pid \d+\) was killed by SIGKILL .*
finished: [\d,]+ rows read, [\d,]+ written, including replays after a worker was replaced, .*
200,000 clicks of 1,000 users; 0 rows differ from DuckDB's result
""",
    "synchronous.py": r"""
harbour: 1,045,000.00
market: 1,045,000.00
station: 1,045,000.00
""",
    "map_partitions.py": r"""
with_duckdb: 1000 orders, 3000 lines
with_polars: 1000 orders, 3000 lines
with_datafusion: 1000 orders, 3000 lines
""",
    "polars_duckdb.py": r"""
AA: 2 flights, 7\.0 minutes late on average
DL: 1 flights, 40\.0 minutes late on average
UA: 3 flights, 3\.0 minutes late on average
""",
}


LONG = (
    "map_partitions.py",
    "cluster.py",
    "shards.py",
    "recovery.py",
    "running_count.py",
    "streaming.py",
)


def output_of(name: str, *arguments) -> str:
    done = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / name), *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        env=ENVIRONMENT,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.nightly] if name in LONG else []) for name in PRINTS],
)
@pytest.mark.slow
def test_an_example_prints_the_expected_output(name):
    assert re.fullmatch(PRINTS[name].lstrip("\n"), output_of(name))


def test_two_nodes_example_puts_all_orders_of_a_name_on_one_node():
    found = re.findall(r"(\w+) has all orders of (\w+): (\d+)", output_of("two_nodes.py"))
    assert {node for node, _, _ in found} == {"lima", "tokyo"}
    assert sorted((name, int(total)) for _, name, total in found) == [
        ("ann", 53),
        ("bob", 21),
        ("cho", 34),
        ("dee", 2),
    ]
