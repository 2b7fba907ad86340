"""Compares Laminar's answer to a generated query with DuckDB's."""

import random
import sys
from collections import Counter
from contextlib import ExitStack

import duckdb
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from laminar.query.distribution import stages
from tests.query.generated import dialect, names
from tests.query.generated.binder import keeps_a_right_answer
from tests.query.generated.queries import query
from tests.query.generated.tables import partitioned
from tests.query.mechanisms import (
    with_any_stored_partitions,
    with_filters,
    with_merged_outputs,
    with_random_choices,
)
from tests.query.workers import assert_same, run, without_memory


def oracle_with(tables):
    """With the tables in memory, since DuckDB also skips NaN by the statistics of a file."""
    connection = duckdb.connect(config={"threads": 1})
    connection.sql("pragma disable_optimizer")  # it drops a limit above CUBE, for example
    for statement in dialect.SETTINGS:
        connection.sql(statement)
    for name, path in tables.items():
        connection.from_arrow(pq.read_table(path)).create(name)
    return connection


def oracle(tables):
    connection = oracle_with(tables)
    for name, table in names.TABLES.items():
        connection.table(table).create(name)
    return connection


def compare(seed, tables, connection, used):
    """What became of the query. Raises ``AssertionError`` for a difference."""
    text, duckdb_text, is_ordered, time_zone, renamed = generated = query(seed)
    read = renamed or {name: name for name in tables if name in text}
    tables = {name: tables[own] for name, own in read.items()}
    connection.sql(f"set timezone = '{time_zone or 'UTC'}'")
    try:
        connection.begin()
        expected = connection.sql(duckdb_text).to_arrow_table()
        connection.rollback()  # drops the views
    except (
        duckdb.ProgrammingError,
        duckdb.NotSupportedError,
        duckdb.DataError,
        duckdb.InternalError,
    ) as error:
        return "not run by DuckDB", str(error)
    with pytest.MonkeyPatch.context() as patch:
        # These tables are tiny: treat them in each of the ways in which large ones are.
        if (way := seed % 7) < 2:
            without_memory(patch)
        elif way == 2:
            patch.setattr(stages, "TINY_BYTES", -1)
        elif way < 6:
            with_filters(patch, bloom=way == 3, broadcasts=way == 4)
        if seed % 5 < 2:
            with_random_choices(patch, random.Random(seed))
        if seed % 4 == 1:
            with_merged_outputs(patch)
        if seed % 3 == 0:
            with_any_stored_partitions(patch)
            tables = {name: partitioned(path) for name, path in tables.items()}
        try:
            outcome = run(text, tables, workers=2 + (seed % 10 == 0), time_zone=time_zone)
        except QueryError as error:
            has_started = str(error).startswith("stage ")
            return "different" if has_started and "coded" in tables else "refused", str(error)
    used.update(outcome.mechanisms)
    assert_same(outcome.table, expected, ordered=is_ordered)
    assert all("runs in one task" in note for note in outcome.notes), outcome.notes
    try:
        used["the binder alone"] += keeps_a_right_answer(generated, tables, expected)
    except (AssertionError, QueryError) as error:
        return "different", f"with the binder alone: {error}"
    return "unchanged" if outcome.faults is None else "corrected", " ".join(outcome.notes)


def compare_all(seeds, tables, report):
    """The number of queries by what became of them, and by the mechanisms that they used.

    ``report`` gets each seed and its details.
    """
    counts, used = Counter(), Counter()
    with ExitStack() as stack:
        connection = stack.enter_context(oracle(tables))
        for seed in seeds:
            try:
                verdict, details = compare(seed, tables, connection, used)
            except AssertionError as error:
                verdict, details = "different", str(error)
            if verdict == "not run by DuckDB":  # an internal error invalidates its database
                connection = stack.enter_context(oracle(tables))
            counts[verdict] += 1
            report(seed, verdict, details)
    return counts, used


def print_failure(seed, verdict, details):
    if verdict not in ("unchanged", "corrected"):
        sys.stdout.write(f"{seed}: {verdict}: {' '.join(details.split())[:300]}\n")
        sys.stdout.flush()
