"""The query texts and data of TPC-H and TPC-DS, from the environment that ``TPC_PYTHON`` names."""

import json
import os
import subprocess
from pathlib import Path

PROGRAM = """
import importlib.resources, json, sys, duckdb
suite = sys.argv[1]
[path] = importlib.resources.files(f"duckdb_extension_{suite}").glob("extensions/*/*")
connection = duckdb.connect()
connection.load_extension(str(path))
print(json.dumps([text for _, text in connection.sql(f"from {suite}_queries()").fetchall()]))
"""


def queries(suite):
    """The texts of ``tpch`` or ``tpcds``, by number."""
    command = [os.environ["TPC_PYTHON"], "-c", PROGRAM, suite]
    return dict(enumerate(json.loads(subprocess.check_output(command)), 1))


def generate(suite, scale, folder):
    """Write the tables as Parquet, and return their paths by name."""
    generator = Path(os.environ["TPC_PYTHON"]).with_name("tpcgen-cli")
    options = ["--scale-factor", str(scale), "--parts", "3", "--output-dir", folder, "--quiet"]
    subprocess.run([generator, suite, "parquet", *options], check=True)
    return {path.stem: str(path) for path in Path(folder).iterdir()}
