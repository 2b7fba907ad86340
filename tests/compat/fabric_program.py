"""Stores what even the first release could: a node's files, and where it puts each key.

Run as a script, this file imports the release, so it uses only the API of ``5d7eed5``.
"""

import json
import subprocess
import sys
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path

import anyio
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from laminar.node.settings import read_config

NUMBERS = [None, *range(-20, 20)]
CONVERSIONS = {
    "integer": lambda n: n**11,
    "float": lambda n: n / 4,
    "boolean": lambda n: n > 0,
    "text": lambda n: "grün" * abs(n),
    "bytes": lambda n: b"%d" % n,
    "decimal": lambda n: Decimal(n).scaleb(-2),
    "date": lambda n: date(2026, 1, 1) + timedelta(n),
    "list": lambda n: [n, None, 7],
    "struct": lambda n: {"a": n, "b": str(n)},
}
ROWS = pa.record_batch(
    {name: [None if n is None else of(n) for n in NUMBERS] for name, of in CONVERSIONS.items()}
    | {"timestamp": pa.array(NUMBERS, pa.timestamp("ms", "UTC"))}
)
KEYS = [*([name] for name in ROWS.schema.names), ["text", "integer"]]
NODES = ["lima", "oslo", "tokyo"]

NODE_TOML = """\
node = "a"
keys_file = "laminar.keys"
state_file = "incarnation"

[shuffle]
cluster = "production"
"""


def assignments():
    """The vnode of each row by each key, and the node of each vnode."""
    partitioners = {" ".join(key): laminar.HashPartitioner(key, NODES) for key in KEYS}
    vnodes = {key: partitioner.vnodes(ROWS).tolist() for key, partitioner in partitioners.items()}
    return {"vnodes": vnodes, "placement": partitioners["text"].placement.tolist()}


async def _run_node(config):
    async with laminar.Node(config):
        pass


def main(folder):
    (folder / "node.toml").write_text(NODE_TOML)
    anyio.run(_run_node, read_config(folder / "node.toml"))
    (folder / "assignments.json").write_text(json.dumps(assignments()))
    pq.write_table(pa.table(ROWS).select(["text", "integer"]), folder / "rows.parquet")
    shuffle = "shuffle rows.parquet --by text --out out --partitions 4 --workers 1"
    subprocess.run([sys.executable, "-m", "laminar.cli", *shuffle.split()], cwd=folder, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
