"""Checks with DuckDB that a contestant wrote exactly the expected rows."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any

import duckdb

from benchmarks.process import ChildError

_verified: set[tuple[str, str, int]] = set()


def scan(folder: Path) -> str:
    """A table expression for all Parquet files below ``folder``, or for a CSV file."""
    if folder.suffix == ".csv":
        return "read_csv('{}')".format(str(folder).replace("'", "''"))
    pattern = f"{folder}/**/*.parquet".replace("'", "''")
    return f"read_parquet('{pattern}', hive_partitioning = false)"


def verify(name: str, output: Path, expected: str, by: str = "", partitions: int = 0) -> None:
    """Raise ``ChildError`` unless ``output`` has the rows of the query ``expected``.

    A contestant's first output is compared by a checksum of all values, and must have each key
    ``by`` in one of ``partitions`` partitions. Repeats are compared by row count.
    """
    checksum, wanted = _reference(expected)
    first = (name, expected, partitions) not in _verified
    found = _row(f"select {checksum if first else 'count(*)'} from {scan(output)}")
    if found != wanted[: len(found)]:
        raise ChildError(f"{name} wrote rows with count and checksum {found}, expected {wanted}")
    if first and by:
        part = r"regexp_extract(filename, '.*/part[-=.](\d+)', 1)::int"
        keys = f'select min({part}) a, max({part}) b from {scan(output)} group by "{by}"'
        split, used = _row(f"select count_if(a <> b), count(distinct a) from ({keys})")
        if split or used != partitions:
            raise ChildError(
                f"{name} split {split} keys, and used {used} of {partitions} partitions"
            )
    _verified.add((name, expected, partitions))


@cache
def _reference(query: str) -> tuple[str, tuple[Any, ...]]:
    with duckdb.connect() as connection:
        columns = connection.sql(f"describe {query}").fetchall()
    values = ", ".join(f'"{name}"::{kind}' for name, kind, *_ in columns)
    checksum = f"count(*), sum(hash({values}))"
    return checksum, _row(f"select {checksum} from ({query})")


def _row(query: str) -> tuple[Any, ...]:
    with duckdb.connect() as connection:
        connection.execute("set enable_progress_bar = false")
        return connection.sql(query).fetchall()[0]
