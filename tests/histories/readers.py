"""The independent readers: globs in DuckDB and polars, deltalake, pyiceberg and SQL."""

import os
import sqlite3
from contextlib import closing
from functools import cache
from typing import NamedTuple

import deltalake
import duckdb
import polars as pl
import pyarrow as pa

from tests.histories.steps import Row

COLUMNS = ", ".join(Row._fields)


class Reading(NamedTuple):
    reader: str
    rows: list[Row] | None
    """Sorted; None if the reader has failed."""
    error: str = ""
    has_marker: bool = False
    """Whether the glob matches the marker of an unfinished commit."""
    is_absent: bool = False
    """Whether the folder does not exist. A reader then fails, which counts as no rows."""
    is_of_parent: bool = False

    def __str__(self):
        result = f"fails: {self.error}" if self.rows is None else f"reads {describe(self.rows)}"
        return f"{self.reader}{' (parent)' if self.is_of_parent else ''} {result}"


def describe(rows):
    return "[" + " ".join(f"{row.id}:{row.amount:g}:v{row.version}" for row in rows) + "]"


def read_globs(folder):
    names = [path.name for path in folder.glob("**/*.parquet")]
    if not names:
        return [Reading("glob", [], is_absent=not folder.exists())]
    has_marker = any(name.startswith("part-unfinished") for name in names)
    glob = f"{folder}/**/*.parquet"
    readings = [_attempt("DuckDB", _duckdb_rows, glob), _attempt("polars", _polars_rows, glob)]
    return [reading._replace(has_marker=has_marker) for reading in readings]


def read_delta(uri, storage_options):
    return [_attempt("deltalake", _delta_rows, uri, storage_options)]


def read_iceberg(catalog, name):
    return [_attempt("pyiceberg", _iceberg_rows, catalog, name)]


def read_database(url):
    return [_attempt("SQL", _database_rows, url)]


def connect(url):
    if "://" not in url:
        return closing(sqlite3.connect(url))
    import psycopg

    return closing(psycopg.connect(url, autocommit=True))


def _database_rows(url):
    if "://" not in url and not os.path.exists(url):
        return []
    tables = "SELECT tablename FROM pg_tables" if "://" in url else "SELECT name FROM sqlite_master"
    with connect(url) as connection:
        if ("events",) not in connection.execute(tables).fetchall():
            return []
        return connection.execute(f"SELECT {COLUMNS} FROM events").fetchall()


def _attempt(reader, read, *arguments):
    try:
        return Reading(reader, sorted(map(Row._make, read(*arguments))))
    except Exception as error:  # noqa: BLE001 - the model decides whether a reader may fail
        return Reading(reader, None, " ".join(str(error).split())[:200])


@cache
def _duckdb():
    return duckdb.connect(config={"threads": 1, "enable_external_file_cache": False})


def _duckdb_rows(glob):
    query = f"select {COLUMNS} from read_parquet('{glob}', hive_partitioning = false)"
    return _duckdb().execute(query).fetchall()


def _polars_rows(glob):
    # Only some files have the day: in the others it is a folder name.
    frame = pl.scan_parquet(glob, hive_partitioning=False, extra_columns="ignore")
    return frame.select(Row._fields).collect().rows()


def _delta_rows(uri, storage_options):
    if not deltalake.DeltaTable.is_deltatable(uri, storage_options):
        return []
    table = deltalake.DeltaTable(uri, storage_options=storage_options)
    query = deltalake.QueryBuilder().register("events", table)
    return _tuples(pa.table(query.execute(f"select {COLUMNS} from events").read_all()))


def _iceberg_rows(catalog, name):
    return _tuples(catalog.load_table(name).scan().to_arrow())


def _tuples(table):
    return zip(*table.select(Row._fields).to_pydict().values(), strict=True)
